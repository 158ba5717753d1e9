"""Marks give the same answers from memory, from the books' row and from the checkpoint, also after a rollback."""

import random
import sqlite3

import pytest

from raftlog.state_machine.transactions import versions as marks_module
from raftlog.state_machine.transactions.versions import NO_MARKS, Marks, TableMarks


def assert_answers(marks, tables, slots, source):
    asked = source.sample(range(50), 3)
    assert marks.newest_slot(asked) == max(slots.get(slot, 0) for slot in asked)
    assert [marks.table(name) for name in "abc"] == [tables.get(name, NO_MARKS) for name in "abc"]
    assert marks.tables() == tables


@pytest.mark.parametrize("room", [0, 35, 1_000])
def test_staged_marks_answer_as_those_written_at_once(monkeypatch, room):
    monkeypatch.setattr(marks_module, "MAX_RECENT", room)
    source, connection = random.Random(6), sqlite3.connect(":memory:", isolation_level=None)
    marks, reader = Marks(connection), Marks(connection)
    marks.make_tables(dict)
    index, committed = 0, ({}, {})
    for batch in range(60):
        connection.execute("BEGIN")
        tables, slots = map(dict, committed)
        for _ in range(source.randrange(1, 6)):
            index += 1
            name, written = source.choice("abc"), dict.fromkeys(source.sample(range(50), 3), index)
            saved, table = marks.savepoint(), TableMarks(index, 0, 0, index, bytes(16))
            marks.set_table(name, table)
            marks.open().slots |= written
            if source.random() < 0.2:
                marks.restore(saved)
            else:
                marks.end_entry()
                tables[name] = table
                slots |= written
            assert_answers(marks, tables, slots, source)
        marks.write(marks.close(index))
        connection.execute("ROLLBACK" if batch % 5 == 4 else "COMMIT")
        committed = committed if batch % 5 == 4 else (tables, slots)
        assert_answers(reader, *committed, source)
    connection.close()
