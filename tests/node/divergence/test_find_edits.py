"""No snapshot replaces tables that could not be read, unless the database is damaged (rule: unreplicated rows)."""

import sqlite3
from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from django.db import connection

from raftlog.exceptions.storage import SnapshotError
from raftlog.node.divergence.compare import Comparison
from raftlog.node.divergence.scan import Scanner
from tests.apply.databases import replicated
from tests.apply.log import apply_all, opened
from tests.apply.machines import new_machine
from tests.node.divergence.nodes import Service

FAILURE = sqlite3.OperationalError("unable to open database file")


@pytest.fixture
def comparison(tmp_path, django_db_blocker):
    """Of a node whose table warehouse_item was edited by hand."""
    with django_db_blocker.unblock(), replicated("sqlite", tmp_path) as other:
        log = opened()
        log.add_item("nail")
        with closing(new_machine()) as machine:
            apply_all(machine, log.payloads)
        other.executescript("UPDATE warehouse_item SET stock = 7; PRAGMA wal_checkpoint(TRUNCATE)")
        yield Comparison(Service("a"), machine, None, Mock(), None)


@pytest.fixture
def scanner(comparison):
    return Scanner(comparison._service, comparison._watch, comparison, None, None)


def test_a_scan_that_fails_does_not_count_as_one_without_edits(comparison, scanner, monkeypatch):
    monkeypatch.setattr(comparison, "open_reader", Mock(side_effect=FAILURE))
    with pytest.raises(SnapshotError, match=r"unable to open.*raft repair --database"):
        scanner.find_edits()
    assert not scanner.scan(0.0)  # the scan thread lives on
    monkeypatch.undo()
    assert "warehouse_item" in scanner.find_edits()


def test_an_edit_counts_although_its_rows_cannot_be_named(comparison, scanner, monkeypatch):
    monkeypatch.setattr(comparison, "open_reader", Mock(side_effect=[comparison.open_reader(), FAILURE]))
    assert "would be lost" in scanner.find_edits()


def test_a_damaged_database_may_be_replaced(scanner, caplog):
    path = Path(connection.settings_dict["NAME"])
    with closing(sqlite3.connect(path)) as raw:
        ((page,),) = raw.execute("SELECT rootpage FROM sqlite_master WHERE name = 'warehouse_item'")
        ((size,),) = raw.execute("PRAGMA page_size")
    with path.open("r+b") as file:
        file.seek((page - 1) * size)
        file.write(b"\xff" * size)
    assert scanner.find_edits() == ""
    assert "malformed" in caplog.text
