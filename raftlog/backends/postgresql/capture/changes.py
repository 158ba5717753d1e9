"""The open transaction's row changes, as reported by the triggers, interleaved with notes about statements.

Everything is kept in the order in which it happened. A row must be parsed with the schema that its table had at the
time, so the table schemas of the rows captured so far are looked up before each schema statement.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

import re
from array import array
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain
from typing import Final

from django.db.utils import OperationalError
from psycopg import Cursor
from psycopg.errors import Diagnostic

from raftlog.backends.postgresql.schema.setup import CAPTURED
from raftlog.backends.postgresql.schema.table_schema import PostgreSQLTable, Schema
from raftlog.state_machine.transactions.fragments import FRAGMENT_BYTES
from raftlog.state_machine.transactions.spool import Spool
from raftlog.state_machine.transactions.table_schema import TableSchema
from raftlog.state_machine.transactions.write_set import (
    DELETE,
    INSERT,
    UPDATE,
    Captured,
    Notifications,
    Replay,
    SearchPath,
    Statement,
)

Note = Statement | Replay | Notifications
_PER_STEP: Final = 250  # notifications, each of up to 8 kB
START: Final = "SET LOCAL raftlog.rows = '+'; SET LOCAL raftlog.chunk = ''"  # it takes no snapshot
ROWS: Final = "SELECT current_setting('raftlog.rows'), current_setting('raftlog.chunk')"
_OPERATIONS: Final = {"I": INSERT, "U": UPDATE, "D": DELETE}
_HEADER: Final = re.compile(r"(\D)(\d+) (\d+) (\d+) (\d+) ")


def _changes(rows: str) -> Iterator[tuple[str, int, str, str, str]]:
    """The changes in the setting raftlog.rows: kind, OID of the table, old row, new row, search path.

    Kinds: I, U or D for a row, T for a truncated table, and S for a note, whose number replaces the OID.
    A notification is note 0, with its channel and payload in place of the rows.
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
        # Whether anything was captured since clear(), even if rolled back. _on_notice() sets the next five fields.
        self.has_changes = False
        self._chunks = Spool()  # the rows of each chunk, including rolled-back ones
        # For each position in `_chunks`: the chunk's number, which rises, and the position of the previous one or -1.
        self._numbers, self._previous = array("q"), array("q")
        self._failure: Exception | None = None  # why a chunk could not be stored
        self._notes: dict[int, Note] = {0: Notifications([])}  # by number. 0 stands for any notification
        self._old_schemas: dict[tuple[int, int], PostgreSQLTable] = {}  # by (number of the last schema statement, OID)

    def _on_notice(self, diagnostic: Diagnostic) -> None:
        if diagnostic.sqlstate != CAPTURED:
            return
        self.has_changes = True
        if message := diagnostic.message_primary:
            number, before, rows = message.split(" ", 2)
            del message  # it may be large
            try:
                self._chunks.append(rows.encode())
            except OperationalError as error:  # psycopg would only log it
                self._failure = error
            else:
                self._previous.append(self._position(before))
                self._numbers.append(int(number))

    def _position(self, number: str) -> int:
        return bisect_left(self._numbers, int(number)) if number else -1

    @property
    def is_small(self) -> bool:
        """Whether the changes are certain to fit in one entry."""
        return self._chunks.size < FRAGMENT_BYTES // 4

    def note(self, what: Note) -> None:
        """Note a statement among the captured rows."""
        self._last_note += 1
        self._notes[self._last_note] = what
        self._cursor.execute(f"SELECT raftlog.add('S', {self._last_note}, NULL, NULL)".encode())

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Wrap a statement that runs on every host, so that its rows are not captured."""
        self._cursor.execute("SET LOCAL raftlog.rows_left = '-'")
        yield
        self._cursor.execute("SET LOCAL raftlog.rows_left = ''")

    def before_statement(self) -> None:
        """Resolve the schemas of the rows captured so far, because the next statement may change them."""
        if self.has_changes:
            for _ in self._with_schemas(*self._cursor.execute(ROWS).fetchall()[0]):
                pass
        self._schema.forget()

    def parse(self, rows: str, last_chunk: str) -> tuple[Iterator[Captured], dict[int, TableSchema]]:
        """Return all changes up to a row of ROWS, and the table schemas that they refer to by number.

        The schemas are added while the changes are iterated.
        """
        table_schemas: dict[int, TableSchema] = {}
        return self._parse(rows, last_chunk, table_schemas), table_schemas

    def _parse(self, rows: str, last_chunk: str, table_schemas: dict[int, TableSchema]) -> Iterator[Captured]:
        numbers: dict[PostgreSQLTable, int] = {}
        notified: dict[tuple[str, str], None] = {}  # as in PostgreSQL, a transaction sends each only once
        path_of_apply = self._schema.default_path
        for kind, about, before, after, path in self._with_schemas(rows, last_chunk):
            if isinstance(about, (Statement, Replay)):
                path_of_apply = ""  # apply continues under the statement's own path
            elif kind in _OPERATIONS and path and path != path_of_apply:
                yield SearchPath(path_of_apply := path)
            if isinstance(about, Notifications):
                notified[before, after] = None
            elif not isinstance(about, PostgreSQLTable):
                yield about
            elif kind != "T":
                values = (about.image(before) if before else ()) + (about.image(after) if after else ())
                number = numbers.setdefault(about, len(numbers))
                table_schemas[number] = about
                yield _OPERATIONS[kind], number, values
        sent = list(notified)
        yield from (Notifications(sent[start : start + _PER_STEP]) for start in range(0, len(sent), _PER_STEP))

    def _all(self, rows: str, chunk: str) -> Iterator[tuple[str, int, str, str, str]]:
        if self._failure is not None:
            raise self._failure
        positions, position = array("q"), self._position(chunk)
        while position >= 0:
            positions.append(position)
            position = self._previous[position]
        texts = chain((self._chunks[position].decode() for position in reversed(positions)), [rows])
        return chain.from_iterable(map(_changes, texts))

    def _with_schemas(self, rows: str, chunk: str) -> Iterator[tuple[str, PostgreSQLTable | Note, str, str, str]]:
        """Yield each change that was not rolled back, with its note or its table's schema at the time."""
        last_statement = 0
        for kind, number, before, after, path in self._all(rows, chunk):
            if kind == "S":
                if isinstance(self._notes[number], Statement):
                    last_statement = number
                yield kind, self._notes[number], before, after, path
                continue
            if (last_statement, number) not in self._old_schemas:
                self._old_schemas[last_statement, number] = self._schema.table_by_oid(number)
            yield kind, self._old_schemas[last_statement, number], before, after, path
