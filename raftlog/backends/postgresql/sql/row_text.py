"""Parses and builds rows as PostgreSQL composite value literals.

record_out double-quotes a field if necessary, doubles the quotes and backslashes in it, and writes nothing for NULL.
PostgreSQL accepts the output of `record()` as input for all types.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

Image = tuple[str | None, ...]

# Under these settings, equal values have equal texts on every node.
CANONICAL: Final = {
    "timezone": "UTC",
    "extra_float_digits": "1",
    "datestyle": "ISO, YMD",
    "intervalstyle": "postgres",
    "bytea_output": "hex",
    "lc_monetary": "C",
    "search_path": "pg_catalog",
}

_FIELD: Final = re.compile(r'(?:(")([^"]*+(?:""[^"]*+)*+)"|([^,)]*+))[,)]')
_SPECIAL: Final = re.compile(r'["\\(),\s]', re.ASCII)


def fields(record: str) -> Image:
    """The fields of a composite value, as text."""
    if '"' not in record:
        return tuple(value or None for value in record[1:-1].split(","))
    return tuple(
        [
            quoted.replace('""', '"').replace("\\\\", "\\") if is_quoted else plain or None
            for is_quoted, quoted, plain in _FIELD.findall(record, 1)
        ]
    )


def record(values: Iterable[str | None]) -> str:
    """The literal of a composite value, as record_out writes it."""
    return f"({','.join(map(_field, values))})"


def _field(value: str | None) -> str:
    if value is None:
        return ""
    if value and not _SPECIAL.search(value):
        return value
    return '"' + value.replace("\\", "\\\\").replace('"', '""') + '"'
