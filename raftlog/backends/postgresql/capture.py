"""The open transaction's row changes, as reported by the triggers, interleaved with notes about statements.

Everything is kept in the order in which it happened. A row must be parsed with the schema that its table had at the
time, so the table schemas of the rows captured so far are looked up before each schema statement.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import chain
from typing import Final

from psycopg import Cursor
from psycopg.errors import Diagnostic

from raftlog.backends.postgresql.setup import CAPTURED
from raftlog.backends.postgresql.table_schema import Schema, Table
from raftlog.state_machine.transactions.table_schema import TableSchema
from raftlog.state_machine.transactions.write_set import (
    DELETE,
    INSERT,
    UPDATE,
    Captured,
    SearchPath,
    SequenceSet,
    Statement,
)

Note = Statement | SequenceSet | None  # None: the tables truncated since the last note restart their keys
START: Final = "set_config('raftlog.rows', '+', true), set_config('raftlog.chunk', '', true)"
ROWS: Final = "SELECT current_setting('raftlog.rows'), current_setting('raftlog.chunk')"
_OPERATIONS: Final = {"I": INSERT, "U": UPDATE, "D": DELETE}
_HEADER: Final = re.compile(r"(\D)(\d+) (\d+) (\d+) (\d+) ")


def _changes(rows: str) -> Iterator[tuple[str, int, str, str, str]]:
    """The changes in the setting raftlog.rows: kind, OID of the table, old row, new row, search path.

    Kinds: I, U or D for a row, T for a truncated table, and S for a note, whose number replaces the OID.
    """
    position = 1
    while position < len(rows):
        match = _HEADER.match(rows, position)
        assert match is not None, "another program has written raftlog.rows; leave that setting to raftlog"
        middle = match.end() + int(match[3])
        end = middle + int(match[4])
        position = end + int(match[5])
        yield match[1], int(match[2]), rows[match.end() : middle], rows[middle:end], rows[end:position]


class Capture:
    """The changes of one connection's transaction."""

    def __init__(self, cursor: Cursor, schema: Schema) -> None:
        self._cursor = cursor
        self._schema = schema
        self._last_note = 0  # the number of the newest note; it only grows
        cursor.connection.add_notice_handler(self._on_notice)
        self.clear()

    def clear(self) -> None:
        # Whether anything was captured since clear(), even if rolled back. _on_notice() sets these three fields.
        self.has_changes = False
        self.bytes = 0  # the size of all chunks so far, including rolled-back ones
        # Chunk number -> (previous chunk number, rows).
        self._chunks: dict[str, tuple[str, str]] = {}
        self._notes: dict[int, Note] = {}  # by number
        self._old_schemas: dict[tuple[int, int], Table] = {}  # by (number of the last schema statement, OID)
        self.has_statements = False  # a schema statement was noted
        self.has_set_keys = False  # an auto-increment counter was set, which the node cannot see yet

    def _on_notice(self, diagnostic: Diagnostic) -> None:
        if diagnostic.sqlstate != CAPTURED:
            return
        self.has_changes = True
        if diagnostic.message_primary:
            number, before, rows = diagnostic.message_primary.split(" ", 2)
            self._chunks[number] = (before, rows)
            self.bytes += len(rows)

    def note(self, what: Note) -> None:
        """Note a statement among the captured rows."""
        self._last_note += 1
        self._notes[self._last_note] = what
        if isinstance(what, Statement):
            self.has_statements = True
        else:
            self.has_set_keys = True
        self._cursor.execute(f"SELECT raftlog.add('S', {self._last_note}, NULL, NULL)".encode())

    def before_statement(self) -> None:
        """Resolve the schemas of the rows captured so far, because the next statement may change them."""
        if self.has_changes:
            for _ in self._with_schemas(*self._cursor.execute(ROWS).fetchall()[0]):
                pass
        self._schema.forget()

    def row_count(self) -> int:
        """Count the changes that PostgreSQL has sent so far, including rolled-back ones."""
        return sum(1 for _, rows in self._chunks.values() for _ in _changes(rows))

    def read(self) -> tuple[list[Captured], dict[int, TableSchema]]:
        """Return all changes, and the table schemas that they refer to by number. Call inside the transaction."""
        return self.parse(*self._cursor.execute(ROWS).fetchall()[0])

    def parse(self, rows: str, last_chunk: str) -> tuple[list[Captured], dict[int, TableSchema]]:
        """As read(), from a row of ROWS."""
        found: list[Captured] = []
        numbers: dict[Table, int] = {}
        truncated: list[Table] = []
        path_of_apply = self._schema.default_path
        for kind, about, before, after, path in self._with_schemas(rows, last_chunk):
            if isinstance(about, Statement):
                path_of_apply = ""  # apply continues under the statement's own path
            elif kind in _OPERATIONS and path and path != path_of_apply:
                found.append(SearchPath(path_of_apply := path))
            if about is None:
                found += [SequenceSet(table.name, None) for table in truncated if table.autoincrement]
                truncated = []
            elif not isinstance(about, Table):
                found.append(about)
            elif kind == "T":
                truncated.append(about)
            else:
                values = (about.image(before) if before else ()) + (about.image(after) if after else ())
                found.append((_OPERATIONS[kind], numbers.setdefault(about, len(numbers)), values))
        return found, dict(enumerate(numbers))

    def _with_schemas(self, rows: str, chunk: str) -> Iterator[tuple[str, Table | Note, str, str, str]]:
        """Yield each change that was not rolled back, with its note or its table's schema at the time."""
        texts, last_statement = [rows], 0
        while chunk:
            chunk, rows = self._chunks[chunk]
            texts.append(rows)
        for kind, number, before, after, path in chain.from_iterable(map(_changes, reversed(texts))):
            if kind == "S":
                if isinstance(self._notes[number], Statement):
                    last_statement = number
                yield kind, self._notes[number], before, after, path
                continue
            if (last_statement, number) not in self._old_schemas:
                self._old_schemas[last_statement, number] = self._schema.table_by_oid(number)
            yield kind, self._old_schemas[last_statement, number], before, after, path
