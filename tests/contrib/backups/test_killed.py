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


def kill_at_each_step(scenario, engine, directory):
    database = {"ENGINE": "raftlog.backends.sqlite3"} if engine == "sqlite" else postgresql.settings(0)
    command = [sys.executable, "-m", "tests.contrib.backups.killing", str(directory), json.dumps(database), scenario]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"killed at {done.stdout.splitlines()[-1:]}\n{done.stderr}"
    runs = Counter(line.split()[0] for line in done.stdout.splitlines())
    assert runs[scenario] > 1, runs  # it was killed at least once


@pytest.mark.long("scenarios")
@pytest.mark.parametrize("engine", VENDORS)
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_subcommands_are_killed_at_each_step_and_run_again(scenario, engine, tmp_path):
    kill_at_each_step(scenario, engine, tmp_path)


@pytest.mark.long("scenarios")
@pytest.mark.parametrize("scenario", ONLY_FILES)
def test_subcommands_that_only_write_files_are_killed_at_each_step_and_run_again(scenario, tmp_path):
    kill_at_each_step(scenario, "sqlite", tmp_path)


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
