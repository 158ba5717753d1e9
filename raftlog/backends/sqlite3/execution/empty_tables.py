"""Runs the statements of `flush`, except those that would delete from an empty table.

A TransactionTestCase flushes all tables after each test, and has used few of them. Even a DELETE that finds no row
needs the table's capture triggers, and SQLite searches all such triggers whenever it prepares a write. One query finds
the empty tables instead. Like their DELETE, it puts them in the read set (rule: certification).
"""

import itertools
import re
from collections.abc import Iterable, Sequence
from typing import Any, Final

_DELETE_ALL: Final = re.compile(r'DELETE FROM ("[^"]+");')
_TABLES_PER_QUERY: Final = 100  # SQLite limits the columns of a result


def run_flush(connection: Any, statements: Sequence[str]) -> None:
    """Run the statements of a flush, and skip each DELETE from an empty table.

    Call this in a transaction. The first statement always runs, so that the query runs under the write lock.
    """
    tables = {sql: match[1] for sql in statements if (match := _DELETE_ALL.fullmatch(sql))}
    empty: set[str] | None = None  # None while unknown
    with connection.cursor() as cursor:
        raw = connection.connection
        for position, sql in enumerate(statements):
            if position and sql in tables:
                if empty is None:
                    with connection.wrap_database_errors:
                        empty = _empty_tables(raw, tables.values())
                if tables[sql] in empty:
                    continue
            changes_before = raw.total_changes
            cursor.execute(sql)
            if raw.total_changes - changes_before != cursor.rowcount:
                empty = None  # a trigger may have filled another table


def _empty_tables(raw: Any, quoted_names: Iterable[str]) -> set[str]:
    empty: set[str] = set()
    with raw.interceptor.reading_directly():
        for names in itertools.batched(quoted_names, _TABLES_PER_QUERY):
            tests = ", ".join(f"NOT EXISTS (SELECT 1 FROM {name})" for name in names)
            [answers] = raw.transaction.cursor.execute(f"SELECT {tests}").fetchall()
            empty.update(itertools.compress(names, answers))
    return empty
