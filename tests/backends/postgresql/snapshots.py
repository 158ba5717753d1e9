"""Makes snapshots of a PostgreSQL test database, sets its applied index, and edits the output of pg_dump."""

import os
import shutil
from types import SimpleNamespace

import pytest

from raftlog.apply.metadata.tables import ensure_tables
from raftlog.raft.consensus.log_base import LogBase
from raftlog.snapshots import make as snapshots
from tests import services
from tests.backends import postgresql

ALIAS = "replicated"
CLUSTER = "c" * 32
SETTINGS = SimpleNamespace(database=ALIAS)  # as much as the checks of a host need


def snapshot_of(path, **keywords):
    return snapshots.make_snapshot(ALIAS, path, lambda index, term: LogBase(index=index, term=term), **keywords)


def set_applied_index(database, index, cluster_id=CLUSTER):
    with database.connection.applying():
        ensure_tables(ALIAS)
    with postgresql.connect(database.connection.settings_dict) as raw:
        raw.execute("UPDATE raftlog_appliedindex SET applied_index = %s, applied_term = 1, cluster_id = %s",
                    (index, cluster_id))  # fmt: skip


def pg_dump_that_edits(script, tmp_path, monkeypatch):
    """Put a pg_dump on the PATH whose SQL goes through sed."""
    program = tmp_path / "bin" / "pg_dump"
    program.parent.mkdir()
    program.write_text(
        f"""#!/bin/sh
        {shutil.which("pg_dump")} "$@" > "$0.out" || exit
        zcat < "$0.out" | sed '{script}' | gzip"""
    )
    program.chmod(0o700)
    monkeypatch.setenv("PATH", f"{program.parent}{os.pathsep}{os.environ['PATH']}")


@pytest.fixture
def database(django_db_blocker):
    services.program("pg_dump")
    with django_db_blocker.unblock():
        made = postgresql.Database()
        try:
            made.run("INSERT INTO parent (name, rank) VALUES ('first', 1)")
            made.run("INSERT INTO plain VALUES (%s, %s)", "tab\t, newline\n, backslash \\.", "[1, 2]")
            yield made
        finally:
            made.close()
