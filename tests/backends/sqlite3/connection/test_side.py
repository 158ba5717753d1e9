"""raftlog's own SQLite connections have the project's functions, and what those compute is rebuilt or reported."""

import sqlite3
from contextlib import closing

import pytest

from raftlog.apply.administration import administration_of
from raftlog.exceptions.storage import SnapshotError
from raftlog.node.divergence.scan import Scanner
from raftlog.snapshots import make as snapshots
from raftlog.snapshots.unreplicated import count_rows
from tests.backends.conftest import ALIAS, make_database
from tests.backends.sqlite3.prices import INDEX, PLAIN, STORED, release, with_prices
from tests.backends.sqlite3.snapshots import replicated, snapshot_of
from tests.node.divergence.nodes import made

__all__ = ["make_database", "release", "replicated"]  # fixtures


PARTIAL = "CREATE INDEX dear ON price (net) WHERE due(net) > 10"


def problems(database):
    return administration_of(database.connection).check_integrity()[1]


@pytest.mark.parametrize("page_size", [4096, 8192])
def test_a_schema_with_the_projects_functions_is_copied_checked_and_read(replicated, release, tmp_path, page_size):
    replicated.run("CREATE TABLE word (w text COLLATE backwards PRIMARY KEY CHECK (w REGEXP '^[a-z]+$')) WITHOUT ROWID")
    replicated.run("INSERT INTO word VALUES ('a'), ('b')")
    with_prices(replicated, STORED, INDEX)
    assert snapshot_of(replicated, tmp_path / "snapshot").rows["word"] == 2
    snapshots.dry_run_snapshot(ALIAS, tmp_path / "snapshot", is_live=True)

    other = tmp_path / "other.sqlite3"
    with closing(sqlite3.connect(other)) as file:
        file.executescript(f"PRAGMA page_size = {page_size}; PRAGMA journal_mode = WAL")
    replicated.connection.close()
    replicated.connection.settings_dict["NAME"] = str(other)
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")

    assert problems(replicated) == []
    assert count_rows(ALIAS, [("main", "word")]) == 2
    with closing(replicated.connection.table_reader()) as reader, reader.snapshot() as snapshot:
        assert [snapshot.key_of("word", image) for image in snapshot.images("word", None, None, 5)] == [["b"], ["a"]]
    assert replicated.run("PRAGMA user_version") == [(0,)]
    assert [*tmp_path.glob("*staged*"), *tmp_path.glob("*scratch*")] == []


@pytest.mark.parametrize("index", [INDEX, PARTIAL])
def test_an_index_from_another_release_is_reported_and_rebuilt_by_a_snapshot(
    replicated, release, tmp_path, monkeypatch, index
):
    with_prices(replicated, PLAIN, index)
    snapshot_of(replicated, tmp_path / "snapshot")
    release.fee = 1
    comparison, _ = made("abc", {}, monkeypatch=monkeypatch)
    comparison.open_reader = replicated.connection.table_reader
    scanner = Scanner(comparison._service, comparison._watch, comparison, None, None)
    assert scanner.scan(rest=0.0, with_indexes=True)
    assert "an index of price differs from what this host now computes" in scanner.status()["warnings"][0].text

    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")

    assert problems(replicated) == []
    assert scanner.scan(rest=0.0, with_indexes=True)
    assert scanner.status()["warnings"] == []
    assert replicated.run("DELETE FROM price") == 2


@pytest.mark.parametrize("is_restore", [False, True])
def test_a_snapshot_whose_index_cannot_be_rebuilt_leaves_the_old_database(replicated, release, tmp_path, is_restore):
    with_prices(replicated, PLAIN, "CREATE UNIQUE INDEX cheap ON price (due(net) > 15)")
    snapshot_of(replicated, tmp_path / "snapshot")
    replicated.run("UPDATE parent SET name = 'newer'")
    release.fee = 10
    with pytest.raises(SnapshotError, match="cannot rebuild the indexes of price"):
        snapshots.dry_run_snapshot(ALIAS, tmp_path / "snapshot", is_live=True)
    with pytest.raises(SnapshotError, match="cannot rebuild the indexes of price"):
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot", move_aside=pytest.fail if is_restore else None)
    assert replicated.run("SELECT name FROM parent") == [("newer",)]
