"""Writes parameters as SQL literals, for statements that are sent without separate parameters."""

from collections.abc import Sequence
from typing import Any


def as_literal(value: Any) -> str:
    """Return NULL or a string literal without a type, which PostgreSQL converts to the type of the parameter."""
    if value is None:
        return "NULL"
    text = value if type(value) is str else _as_text(value)
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def as_array(values: Sequence[Any]) -> str:
    """Return an array in PostgreSQL's text format."""
    if set(map(type, values)) == {str}:  # these can be escaped together, because PostgreSQL's text has no NUL
        joined = "\0".join(values)
        if joined.count("\0") == len(values) - 1:
            return '{"' + _escaped(joined).replace("\0", '","') + '"}'
    return "{" + ",".join(map(_as_array_element, values)) + "}"


def _as_text(value: Any) -> str:
    """Return a value in PostgreSQL's text format. Bytes become a bytea, and a list becomes an array."""
    if isinstance(value, bytes):
        return "\\x" + value.hex()
    if isinstance(value, list):
        return as_array(value)
    return str(value)


def _as_array_element(value: Any) -> str:
    if type(value) is int:
        return str(value)
    if value is None:
        return "NULL"
    return f'"{_escaped(_as_text(value))}"'


def _escaped(element: str) -> str:
    return element.replace("\\", "\\\\").replace('"', '\\"')
