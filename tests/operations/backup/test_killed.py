"""A subcommand that is killed at any step can be run again with the same arguments, and no row is lost."""

import json
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from raftlog.snapshots.unreplicated import count_rows, inspect_database
from tests.apply.conftest import default_database
from tests.backends import postgresql
from tests.marks import VENDORS

SCENARIOS = ["adopt", "adopt-again", "restore", "restore-replace", "recover", "rejoin", "repair-database", "leave"]
ONLY_FILES = ["repair-log", "backup", "certificates"]  # they write to no database, so one engine is enough


@pytest.mark.long("scenarios")
@pytest.mark.parametrize("engine", VENDORS)
def test_subcommands_are_killed_at_each_step_and_run_again(engine, tmp_path):
    database = {"ENGINE": "raftlog.backends.sqlite3"} if engine == "sqlite" else postgresql.settings(0)
    scenarios = SCENARIOS + (ONLY_FILES if engine == "sqlite" else [])
    command = [sys.executable, "-m", "tests.operations.backup.killing", str(tmp_path), json.dumps(database), *scenarios]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"killed at {done.stdout.splitlines()[-1:]}\n{done.stderr}"
    runs = Counter(line.split()[0] for line in done.stdout.splitlines())
    assert all(runs[name] > 1 for name in scenarios), runs  # each was killed at least once


DIES_IN_A_TRANSACTION = """
import os, sqlite3, sys
file = sqlite3.connect(sys.argv[1])
file.executescript("CREATE TABLE t (v); INSERT INTO t VALUES (1); PRAGMA cache_size = 1")
file.execute("INSERT INTO t VALUES (zeroblob(500000))")
os.kill(os.getpid(), 9)
"""


def test_a_database_can_be_read_after_a_kill_in_the_middle_of_a_write(tmp_path):
    """Until it is adopted, a SQLite file may be in the default journal mode, where the next reader must roll back."""
    path = tmp_path / "db"
    assert subprocess.call([sys.executable, "-c", DIES_IN_A_TRANSACTION, path]) == -signal.SIGKILL
    assert path.with_name("db-journal").exists()
    with default_database({"ENGINE": "raftlog.backends.sqlite3", "NAME": str(path)}):
        assert count_rows("default", inspect_database("default").tables) == 1
