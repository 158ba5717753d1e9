"""Gets the text of a statement, which drivers also accept in forms other than `str`."""

from typing import Any

lazy from psycopg import sql  # an optional dependency


def text_of(statement: Any, connection: Any) -> str:
    """Return the SQL of a str, bytes, or psycopg's composed statement or template string.

    `connection` is the driver's, which knows how to quote the values in a composed statement.
    """
    if isinstance(statement, str):
        return statement
    if isinstance(statement, bytes):
        return statement.decode(errors="surrogateescape")
    if hasattr(statement, "as_string"):
        return str(statement.as_string(connection))
    if hasattr(statement, "interpolations"):
        return sql.as_string(statement, connection)
    raise TypeError(f"a statement must be a str, not {type(statement).__name__}")
