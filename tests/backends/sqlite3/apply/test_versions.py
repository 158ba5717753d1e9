"""Versions give the same answers from memory, the metadata row and the checkpoint, and pruning never hides a write."""

import random
import sqlite3
from contextlib import closing

import pytest

from raftlog.apply.transactions import versions as versions_module
from raftlog.backends.sqlite3.apply import versions as row_versions
from raftlog.backends.sqlite3.apply.versions import Versions


@pytest.fixture
def connection():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as made:
        Versions(made).make_tables(dict)
        yield made


def write(versions, index, name, ids):
    versions.record_change(name, index, 0)
    versions.set_rows(name, set(ids), index)


def assert_answers(versions, written, source, *, prunes):
    """`written` maps (table, row) to the entry that last wrote it."""
    for name in "abc":
        asked, found = source.sample(range(50), 3), versions.table(name)
        newest = max(written.get((name, row), 0) for row in asked)
        assert versions.newest_row(name, [(row,) for row in asked]) == max(newest, found.all_rows if prunes else 0)
        assert found.changed == max((index for (table, _), index in written.items() if table == name), default=0)
        assert versions.tables().get(name, found) == found


@pytest.mark.slow
@pytest.mark.parametrize("prunes", [False, True])
@pytest.mark.parametrize("room", [0, 35, 1_000])
def test_staged_versions_answer_as_those_written_at_once(connection, monkeypatch, room, prunes):
    monkeypatch.setattr(versions_module, "MAX_RECENT", room)
    monkeypatch.setattr(row_versions, "GENERATION", 10 if prunes else 10_000)
    source, versions, reader = random.Random(6), Versions(connection), Versions(connection)
    index, committed = 0, {}
    for batch in range(60):
        connection.execute("BEGIN")
        written = dict(committed)
        for _ in range(source.randrange(1, 6)):
            index += 1
            name, ids, saved = source.choice("abc"), source.sample(range(50), 3), versions.savepoint()
            write(versions, index, name, ids)
            if source.random() < 0.2:
                versions.restore(saved)
            else:
                versions.end_entry(index)
                written |= {(name, row): index for row in ids}
            assert_answers(versions, written, source, prunes=prunes)
        versions.write(versions.close(index))
        connection.execute("ROLLBACK" if batch % 5 == 4 else "COMMIT")
        committed = committed if batch % 5 == 4 else written
        assert_answers(reader, committed, source, prunes=prunes)


def test_pruning_bounds_each_table_separately_and_does_not_depend_on_batches(connection, monkeypatch):
    monkeypatch.setattr(row_versions, "GENERATION", 200)
    versions, states = Versions(connection), []
    for batch in (1, 7, 1_000):
        connection.execute("BEGIN")
        for index in range(1, 1_001):
            write(versions, index, "quiet" if index == 2 else "busy", [2 * index, 2 * index + 1])
            versions.end_entry(index)
            if index % batch == 0 or index == 1_000:
                versions.write(versions.close(index))
        states.append(list(connection.iterdump()))
        assert connection.execute("SELECT count(*) FROM raftlog_rows").fetchone()[0] < 700
        assert [versions.newest_row("quiet", [(row,)], 1) for row in (4, 9)] == [2, 1]
        assert versions.newest_row("busy", [(10,)], 4) > 4  # pruned, but still a conflict
        assert versions.newest_row("busy", [(10,)], 900) == 900
        connection.execute("ROLLBACK")
    assert states[0] == states[1] == states[2]
