"""Making the database durable, in the node's own process, takes no lock away from its other connections.

POSIX locks belong to the process: closing any descriptor of the database's file would drop them all. Another process
that closes its connection would then take itself for the last one, and remove the WAL under the node.
"""

import subprocess
import sys

import pytest

from raftlog.raft.consensus.log_base import LogBase
from raftlog.snapshots import make as snapshots
from tests.apply.conftest import default_database
from tests.apply.log import batch, configuration
from tests.apply.machines import new_machine

COME_AND_GO = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1])
connection.execute("SELECT count(*) FROM raftlog_appliedindex").fetchall()
connection.close()
"""


@pytest.mark.parametrize("do", ["make durable", "make a snapshot", "estimate"])
def test_another_process_that_comes_and_goes_leaves_the_wal(tmp_path, django_db_blocker, do):
    path = tmp_path / "db.sqlite3"
    with django_db_blocker.unblock(), default_database({"ENGINE": "raftlog.backends.sqlite3", "NAME": str(path)}):
        machine = new_machine("default")
        machine.apply(batch([configuration()], 1))
        wal = tmp_path / "db.sqlite3-wal"
        identity = wal.stat().st_ino
        if do == "make durable":
            assert snapshots.make_durable(machine.alias) == 1
        elif do == "make a snapshot":
            snapshots.make_snapshot(
                "default", tmp_path / "snapshot", lambda index, term: LogBase(index=index, term=term)
            )
        else:
            assert snapshots.estimated_size("default") > 0
        subprocess.run([sys.executable, "-c", COME_AND_GO, str(path)], check=True, timeout=60)
        assert wal.stat().st_ino == identity
        machine.apply(batch([configuration()], 2))
        machine.close()
        assert new_machine("default").last_applied == 2
