"""Reads a database's committed changes from pgoutput, PostgreSQL's own account of what a transaction has written.

The messages are described in "Logical Replication Message Formats", in PostgreSQL's documentation.
"""

import io
from typing import NamedTuple

import psycopg

Row = tuple[str | None, ...]

_CHANGES = """
SELECT data FROM pg_logical_slot_get_binary_changes(%s, NULL, NULL, 'proto_version', '1', 'publication_names', %s)"""


class Change(NamedTuple):
    kind: str  # I, U or D for a row, T for a truncated table
    table: str
    old: Row = ()
    new: Row = ()


class Decoder:
    """Publishes these tables with whole old rows, and follows their changes."""

    def __init__(self, connection: psycopg.Connection, tables: list[str]) -> None:
        self._connection, self._slot = connection, f"decoder_{connection.info.backend_pid}"
        self._names = dict(connection.execute("SELECT oid, relname FROM pg_class").fetchall())
        for table in tables:
            connection.execute(f"ALTER TABLE {table} REPLICA IDENTITY FULL")
        connection.execute(f"CREATE PUBLICATION {self._slot} FOR TABLE {', '.join(tables)}")
        connection.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput', true)", [self._slot])

    def transactions(self) -> list[list[Change]]:
        """Return the changes of each transaction that has changed a published table since the last call."""
        found: list[list[Change]] = []
        for (data,) in self._connection.execute(_CHANGES, [self._slot, self._slot], binary=True):
            message = io.BytesIO(data)
            kind = message.read(1).decode()
            if kind == "B":
                found.append([])
            elif kind in "IUD":
                found[-1].append(self._row_change(kind, message))
            elif kind == "T":
                count, _options = _integer(message, 4), message.read(1)
                found[-1] += [Change("T", self._names[_integer(message, 4)]) for _ in range(count)]
        return [changes for changes in found if changes]

    def _row_change(self, kind: str, message: io.BytesIO) -> Change:
        table = self._names[_integer(message, 4)]
        old = _row(message, ()) if kind != "I" else ()
        new = _row(message, old) if kind != "D" else ()
        return Change(kind, table, old, new)


def _integer(message: io.BytesIO, size: int) -> int:
    return int.from_bytes(message.read(size), "big")


def _row(message: io.BytesIO, old: Row) -> Row:
    assert message.read(1) in b"ON"
    values: list[str | None] = []
    for column in range(_integer(message, 2)):
        match message.read(1):
            case b"t":
                values.append(message.read(_integer(message, 4)).decode())
            case b"u":  # an unchanged value that is stored out of line
                values.append(old[column])
            case _:
                values.append(None)
    return tuple(values)
