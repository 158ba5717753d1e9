"""Captures direct writes to sqlite_sequence, the table of auto-increment counters, on which SQLite allows no triggers.

The table is compared before and after the statement instead. The Writer calls this with the connection's lock held.
"""

import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from raftlog.apply.transactions.write_set import SequenceSet
from raftlog.backends.sqlite3.capture.sink import RowSink
from raftlog.backends.sqlite3.connection.authorizer import Authorizer
from raftlog.backends.sqlite3.db_config import has_open_transaction
from raftlog.backends.sqlite3.tables.counters import CounterRow, read_counters
from raftlog.exceptions.database import NotReplicable


@contextmanager
def capturing_counters(cursor: sqlite3.Cursor, internal: Authorizer, sink: RowSink) -> Iterator[None]:
    """Wrap a statement, and record a SequenceSet for each counter that it changes. `cursor` is one of raftlog's own.

    Undoes the statement and raises NotReplicable if it has written a malformed row.
    """
    with internal:
        before = read_counters(cursor)
        start = len(sink.changes)
        cursor.execute("SAVEPOINT raftlog_counters")
    try:
        yield
        with internal:
            after = read_counters(cursor)
        if malformed := _malformed_rows(after) - _malformed_rows(before):
            with internal:
                cursor.execute("ROLLBACK TO raftlog_counters")
            sink.truncate(start)
            raise NotReplicable(
                f"sqlite_sequence cannot have the row {min(malformed)}, because all hosts allocate keys from it; "
                "keep at most one row for each table, with its name and an integer"
            )
    finally:
        if has_open_transaction(cursor.connection):
            with internal:
                cursor.execute("RELEASE raftlog_counters")
    old = {name: value for name, value in before if type(name) is str}
    new = {name: value for name, value in after if type(name) is str}
    for table in sorted(old.keys() | new.keys()):
        if old.get(table) != new.get(table) or (table in old) != (table in new):
            sink.changes.append(SequenceSet(table, new.get(table)))


def _malformed_rows(rows: list[CounterRow]) -> set[str]:
    """Return the repr() of each row that SQLite itself would not have written: wrong types, or a repeated name."""
    occurrences = Counter(name for name, _ in rows)
    return {
        repr((name, value))
        for name, value in rows
        if type(name) is not str or type(value) is not int or occurrences[name] > 1
    }
