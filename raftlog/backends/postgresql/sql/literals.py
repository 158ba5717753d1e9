"""Writes parameters as SQL literals, for statements that are sent without separate parameters."""

from __future__ import annotations

from typing import Any


def as_literal(value: Any) -> str:
    """Return NULL or a string literal without a type, which PostgreSQL converts to the type of the parameter."""
    if value is None:
        return "NULL"
    text = value if type(value) is str else _as_text(value)
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def _as_text(value: Any) -> str:
    """Return a value in PostgreSQL's text format. Bytes become a bytea, and a list becomes an array."""
    if isinstance(value, bytes):
        return "\\x" + value.hex()
    if isinstance(value, list):
        return "{" + ",".join(map(_as_array_element, value)) + "}"
    return str(value)


def _as_array_element(value: Any) -> str:
    if type(value) is int:
        return str(value)
    if value is None:
        return "NULL"
    return '"' + _as_text(value).replace("\\", "\\\\").replace('"', '\\"') + '"'
