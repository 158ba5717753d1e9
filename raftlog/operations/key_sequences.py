"""Reads and advances the sequence of a table's auto-increment primary key."""

from typing import Any

from django.db import connections


def last_key(alias: str, table: str) -> int:
    """Return the highest key that the table has issued, even if that row is deleted, or 0 if there is none."""
    with connections[alias].cursor() as cursor:
        if cursor.db.vendor == "sqlite":
            cursor.execute("SELECT seq FROM sqlite_sequence WHERE name = %s", [table])
        elif cursor.db.vendor == "postgresql" and (sequence := _sequence_of(cursor, table)):
            cursor.execute(f"SELECT last_value - (NOT is_called)::int FROM {sequence}")
        else:
            return 0
        row = cursor.fetchone()
    return row[0] if row else 0


def continue_after(alias: str, table: str, key: int) -> None:
    """Make a table with an auto-increment primary key issue only higher keys than `key`."""
    if key <= last_key(alias, table):
        return
    with connections[alias].cursor() as cursor:
        if cursor.db.vendor == "postgresql":
            cursor.execute("SELECT setval(%s, %s)", [_sequence_of(cursor, table), key])
            return
        cursor.execute("UPDATE sqlite_sequence SET seq = %s WHERE name = %s", [key, table])
        if not cursor.rowcount:
            cursor.execute("INSERT INTO sqlite_sequence (name, seq) VALUES (%s, %s)", [table, key])


def _sequence_of(cursor: Any, table: str) -> str | None:
    """Return the quoted name of the sequence of a PostgreSQL table's primary key."""
    column = cursor.db.introspection.get_primary_key_column(cursor, table)
    cursor.execute("SELECT pg_get_serial_sequence(%s, %s)", [cursor.db.ops.quote_name(table), column])
    sequence: str | None = cursor.fetchone()[0]
    return sequence
