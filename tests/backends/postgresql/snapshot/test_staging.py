"""A pg_dump of a host is usable elsewhere after one of the commands in docs/operations/snapshots.md."""

import os
import re
import subprocess
from contextlib import closing

import pytest

from tests import services
from tests.architecture.source import ROOT
from tests.backends import postgresql

pytestmark = [pytest.mark.postgresql, pytest.mark.long("integration")]

PAGE = (ROOT / "docs" / "operations" / "snapshots.md").read_text()
SECTION = PAGE.partition("## Copy the database for staging")[2].partition("\n#")[0]
RESTORE, DROP_TRIGGERS = re.findall(r"^\$ (.+)$", SECTION, re.MULTILINE)


@pytest.mark.parametrize(
    ("selection", "command"),
    [("", RESTORE), ("-t worded", RESTORE), ("", f"pg_restore -d staging shop.dump && {DROP_TRIGGERS}")],
    ids=["database", "table", "restored before"],
)
def test_a_copy_accepts_writes(django_db_blocker, tmp_path, selection, command):
    services.program("pg_dump")
    with django_db_blocker.unblock(), closing(postgresql.Database()) as database:
        database.run("INSERT INTO worded VALUES ('kept', 1)")
        database.run("CREATE RULE wake AS ON UPDATE TO parent DO NOTIFY work")
        source = database.connection.settings_dict["NAME"]
    copy = postgresql.settings(1, "DROP SCHEMA public; CREATE SCHEMA public AUTHORIZATION pg_database_owner")
    server = {"PGHOST": copy["HOST"], "PGPORT": str(copy["PORT"]), "PGUSER": copy["USER"]}
    script = f"pg_dump -Fc {selection} -f shop.dump {source} && {command.replace('staging', copy['NAME'])}"
    subprocess.run(["sh", "-c", script], cwd=tmp_path, env=os.environ | server, check=True)
    with postgresql.connect(copy) as staging:
        assert staging.execute("UPDATE worded SET n = 2 RETURNING word").fetchall() == [("kept",)]
        staging.execute("TRUNCATE worded")
        if not selection:
            staging.execute("LISTEN work; UPDATE parent SET rank = 1")
            assert [each.channel for each in staging.notifies(timeout=60, stop_after=1)] == ["work"]
