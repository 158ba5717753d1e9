"""ANALYZE leaves the same statistics on every host, and VACUUM keeps every rowid (rule: upkeep)."""

import sqlite3
from contextlib import closing, suppress

import pytest
from django.db import OperationalError, transaction

from raftlog.backends.sqlite3 import snapshot as snapshots
from raftlog.backends.sqlite3.execution import upkeep
from raftlog.backends.sqlite3.locks.write_lock import WriteLock
from tests.backends.conftest import ALIAS

NUMBERS = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {}) SELECT"
STATISTICS = "SELECT tbl, idx, stat FROM sqlite_stat1 ORDER BY 1, 2"


@pytest.fixture
def database(make_database, monkeypatch):
    monkeypatch.setattr(upkeep, "EXACT_TIME", 600.0)
    monkeypatch.setattr(upkeep, "_optimizes_from", 0.0)
    made = make_database()
    made.run("INSERT INTO parent (name) VALUES ('only')")
    made.run(f"INSERT INTO child (parent_id, note) {NUMBERS.format(100)} 1, n FROM s")
    return made


def on_replica(database):
    with suppress(sqlite3.OperationalError):
        return database.replica.connection.execute(STATISTICS).fetchall()
    return []


def test_analyze_replicates_the_statistics_of_the_tables_that_it_names(database):
    database.run("ANALYZE child")
    assert on_replica(database) == [("child", "child_parent", "100 100")]
    database.run("ANALYZE")
    assert on_replica(database) == [
        ("child", "child_parent", "100 100"),
        ("parent", "sqlite_autoindex_parent_1", "1 1"),
    ]
    entries = database.entries
    database.run("ANALYZE")
    assert database.entries == entries
    database.run("DELETE FROM child")
    database.run("/* all */ analyze main")
    assert [table for table, *_ in on_replica(database)] == ["parent"]
    database.run("DROP TABLE parent")
    assert on_replica(database) == []
    database.assert_equal()
    with pytest.raises(OperationalError, match="no such table: missing"):
        database.run("ANALYZE missing")


def test_a_connection_that_is_already_open_plans_by_the_new_statistics(database, tmp_path):
    database.run("CREATE INDEX child_note ON child (note)")
    query = "SELECT * FROM child WHERE parent_id = 1 AND note = '1'"
    with closing(sqlite3.connect(tmp_path / "db.sqlite3", cached_statements=0)) as other:

        def plan():
            database.run("ANALYZE")
            other.execute(query).fetchall()
            return other.execute(f"EXPLAIN QUERY PLAN {query}").fetchone()[3]

        assert "child_note" in plan()
        database.run("UPDATE child SET note = '1'")
        assert "child_note" not in plan()


def test_statistics_change_no_version_that_certification_looks_at(database):
    versions = database.replica.applier.versions
    before = versions.positions()
    database.run("ANALYZE")
    after = versions.positions()
    assert (after.applied, after.last_data, after.last_schema) == (
        before.applied + 1,
        before.last_data,
        before.last_schema,
    )


@pytest.mark.parametrize("commits", [True, False])
def test_analyze_in_a_transaction_runs_after_its_commit(database, commits):
    with transaction.atomic(ALIAS):
        database.run("DELETE FROM child WHERE id > 50")
        database.run("ANALYZE child")
        transaction.set_rollback(not commits, ALIAS)
    database.run("INSERT INTO plain VALUES (1, 2)")
    assert on_replica(database) == [("child", "child_parent", "50 50")] * commits


def test_an_analyze_that_takes_too_long_uses_a_sample(database, monkeypatch):
    for name, value in {"EXACT_TIME": -1.0, "CHECK_STEPS": 10, "SAMPLE_ROWS": 10}.items():
        monkeypatch.setattr(upkeep, name, value)
    database.run("ANALYZE child")
    [(_, _, stat)] = on_replica(database)
    assert stat.endswith(" 11")
    assert database.run("PRAGMA analysis_limit") == [(0,)]


def test_optimize_takes_no_lock_once_the_tables_in_use_have_statistics(database, monkeypatch):
    def query_and_optimize():
        database.run("SELECT * FROM child WHERE parent_id = 1")
        database.run("SELECT * FROM worded WHERE word > 'empty'")
        database.run("PRAGMA optimize")

    query_and_optimize()
    assert ("child", "child_parent", "100 100") in on_replica(database)
    monkeypatch.setattr(WriteLock, "take", lambda *_, **__: pytest.fail("it took the lock"))
    query_and_optimize()


def test_optimize_is_skipped_while_another_connection_writes(database, monkeypatch):
    monkeypatch.setattr(upkeep, "OPTIMIZE_WAIT", 0.01)
    database.run("SELECT * FROM child WHERE parent_id = 1")
    with database.connection.host_write_lock():
        database.run("PRAGMA optimize")
    assert on_replica(database) == []


@pytest.fixture
def bloated(database):
    database.run(f"INSERT INTO plain {NUMBERS.format(20)} n, zeroblob(200000) FROM s")
    database.run("DELETE FROM plain WHERE a NOT IN (7, 13)")
    database.run("PRAGMA wal_checkpoint(TRUNCATE)")
    return database


def size(directory):
    return sum(file.stat().st_size for file in directory.glob("db.sqlite3*"))


def test_vacuum_shrinks_the_file_and_keeps_the_rowids(bloated, tmp_path):
    assert size(tmp_path) > 4_000_000
    bloated.run("VACUUM")
    assert size(tmp_path) < 1_000_000
    assert bloated.run("SELECT rowid, a FROM plain") == [(7, 7), (13, 13)]
    bloated.run("UPDATE plain SET b = 0 WHERE a = 13")
    bloated.assert_equal()


def test_a_vacuum_that_would_change_rowids_changes_nothing(bloated, tmp_path, monkeypatch):
    check = snapshots._renumbered_table

    def renumber_and_check(copy, original):
        with closing(sqlite3.connect(f"{original}-vacuum", isolation_level=None)) as file:
            file.execute("UPDATE plain SET rowid = 1 WHERE a = 7")
        return check(copy, original)

    monkeypatch.setattr(snapshots, "_renumbered_table", renumber_and_check)
    with pytest.raises(OperationalError, match="would change the rowids of plain"):
        bloated.run("VACUUM")
    assert bloated.run("SELECT rowid FROM plain") == [(7,), (13,)]
    assert not list(tmp_path.glob("*-vacuum*"))


def test_vacuum_fails_and_copies_as_on_sqlite(database, tmp_path):
    with pytest.raises(OperationalError, match="cannot VACUUM from within a transaction"), transaction.atomic(ALIAS):
        database.run("VACUUM")
    with pytest.raises(OperationalError, match="unknown database other"):
        database.run("VACUUM other")
    database.run("VACUUM INTO %s", str(tmp_path / "copy"))
    with closing(sqlite3.connect(tmp_path / "copy")) as copy:
        assert copy.execute("SELECT count(*) FROM child").fetchall() == [(100,)]


def test_a_large_wal_shrinks_without_another_write(database, tmp_path, monkeypatch):
    monkeypatch.setattr("raftlog.backends.sqlite3.apply_port.LARGE_WAL", 1_000_000)
    monkeypatch.setattr("raftlog.backends.sqlite3.apply_port.RELEASE_INTERVAL", 0.0)
    wal = tmp_path / "db.sqlite3-wal"
    with closing(sqlite3.connect(tmp_path / "db.sqlite3")) as reader:
        reader.executescript("BEGIN; SELECT count(*) FROM plain")
        database.run("INSERT INTO plain VALUES (1, zeroblob(3000000))")
        with database.connection.applying() as port:
            port.was_changed_elsewhere()
            port.release_space()
            assert wal.stat().st_size > 3_000_000
            reader.rollback()
            port.release_space()
            assert (wal.stat().st_size, port.was_changed_elsewhere()) == (0, False)
