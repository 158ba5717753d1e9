"""A command is told to migrate only if the replicated database lacks the table."""

import pytest

from tests.lone_process import run_alone

pytestmark = pytest.mark.slow

BESIDE = """
default = {"ENGINE": "django.db.backends.sqlite3", "NAME": DATABASES["default"]["NAME"] + "-default"}
DATABASES = {"default": default, "replicated": DATABASES["default"]}
DATABASE_ROUTERS = ["raftlog.routers.ReplicatedRouter"]
RAFTLOG["DATABASE"] = "replicated"
"""
COMMANDS = """
from django.db import connections
from raftlog import command

@command
def count(alias: str, table: str) -> None:
    connections[alias].cursor().execute(f"SELECT count(*) FROM {table}")
"""
PROGRAM = """
import django
from django.core.management import call_command
django.setup()
from shop.commands import count

call_command("migrate", database="replicated", verbosity=0)
for alias, table in [("default", "raftlog_schedule"), ("replicated", "missing")]:
    try:
        count.propose(alias=alias, table=table)
    except Exception as error:
        print(type(error).__name__, str(error).replace("\\n", " "))
"""


def test_a_query_of_a_replicated_table_through_default_is_told_which_connection_to_use(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    (tmp_path / "shop/commands.py").write_text(COMMANDS)
    done = run_alone(tmp_path, PROGRAM, apps=["shop"], settings=BESIDE)
    assert done.returncode == 0, done.stderr
    on_default, on_replicated = done.stdout.splitlines()
    assert on_default.startswith("CommandFailed")
    assert "`connection` is that of 'default', so use connections['replicated']" in on_default
    assert "no such table: raftlog_schedule" in on_default
    assert "migrate" not in on_default
    assert on_replicated.startswith("NotMigrated")
    assert "manage.py migrate --database=replicated" in on_replicated
