"""Marks give the same answers from memory, from the books' row and from the checkpoint, also after a rollback."""

import random
import sqlite3

import pytest

from raftlog.backends.sqlite3.versions import Versions
from raftlog.state_machine.transactions import versions as marks_module
from raftlog.state_machine.transactions.versions import NO_VERSIONS, TableVersions


def assert_answers(versions, tables, buckets, source):
    asked = source.sample(range(50), 3)
    assert versions.newest_bucket(asked) == max(buckets.get(bucket, 0) for bucket in asked)
    assert [versions.table(name) for name in "abc"] == [tables.get(name, NO_VERSIONS) for name in "abc"]
    assert versions.tables() == tables


@pytest.mark.parametrize("room", [0, 35, 1_000])
def test_staged_marks_answer_as_those_written_at_once(monkeypatch, room):
    monkeypatch.setattr(marks_module, "MAX_RECENT", room)
    source, connection = random.Random(6), sqlite3.connect(":memory:", isolation_level=None)
    versions, reader = Versions(connection), Versions(connection)
    versions.make_tables(dict)
    index, committed = 0, ({}, {})
    for batch in range(60):
        connection.execute("BEGIN")
        tables, buckets = map(dict, committed)
        for _ in range(source.randrange(1, 6)):
            index += 1
            name, written = source.choice("abc"), dict.fromkeys(source.sample(range(50), 3), index)
            saved, table = versions.savepoint(), TableVersions(index, 0, 0, bytes(16), 1, index)
            versions.set_table(name, table)
            versions.open().buckets |= written
            if source.random() < 0.2:
                versions.restore(saved)
            else:
                versions.end_entry()
                tables[name] = table
                buckets |= written
            assert_answers(versions, tables, buckets, source)
        versions.write(versions.close(index))
        connection.execute("ROLLBACK" if batch % 5 == 4 else "COMMIT")
        committed = committed if batch % 5 == 4 else (tables, buckets)
        assert_answers(reader, *committed, source)
    connection.close()
