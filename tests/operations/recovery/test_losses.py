"""An error of the database does not pass for a database without rows (rule: unreplicated rows)."""

import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest
from django.db import OperationalError, connections

from raftlog import conf
from raftlog.exceptions.storage import RecoveryError
from raftlog.operations.recovery import losses
from raftlog.snapshots.unreplicated import Found
from tests.apply.conftest import default_database

pytestmark = pytest.mark.parametrize("count", [losses.rows_that_no_log_holds, losses.rows_that_no_member_has])


@pytest.fixture
def settings(tmp_path):
    members = {"a": "ws://127.0.0.1:1", "b": "ws://127.0.0.1:2"}
    return conf.load_settings({"NODE_ID": "a", "MEMBERS": members, "DATA_DIR": str(tmp_path / "raft")})


@pytest.fixture
def path(tmp_path, monkeypatch):
    """The file of a database with one row. Another member answers."""
    path = tmp_path / "db.sqlite3"
    with closing(sqlite3.connect(path)) as file:
        file.executescript("CREATE TABLE t (v); INSERT INTO t VALUES (77)")
    monkeypatch.setattr(losses, "find_member", Mock())
    with default_database({"ENGINE": "raftlog.backends.sqlite3", "NAME": str(path)}):
        yield path


def test_a_locked_database_ends_the_subcommand(count, settings, path, monkeypatch):
    monkeypatch.setitem(connections["default"].settings_dict, "OPTIONS", {"timeout": 0})
    with closing(sqlite3.connect(path)) as holder:
        holder.execute("BEGIN EXCLUSIVE")
        with pytest.raises(RecoveryError, match=r"cannot be counted: database is locked\. Nothing was changed"):
            count(settings)


def test_all_rows_count_if_they_cannot_be_compared(count, settings, path, monkeypatch):
    monkeypatch.setattr(losses, "inspect_database", lambda alias: Found([("main", "t")], "c" * 32, 5, 1))
    monkeypatch.setattr(losses, "changed_by_others", Mock(side_effect=OperationalError("no such table")))
    assert count(settings) == (1, "1 table with 1 row: they could not be compared (no such table)")


def test_a_damaged_database_has_no_rows_to_count(count, settings, path):
    """`raft repair --database` is the remedy for it."""
    path.write_bytes(b"no database" * 100)
    assert count(settings) == losses.Loss()
