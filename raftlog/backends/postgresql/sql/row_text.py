"""Parses and builds rows as PostgreSQL composite value literals.

record_out double-quotes a field if necessary, doubles the quotes and backslashes in it, and writes nothing for NULL.
PostgreSQL accepts the output of `record()` as input for all types.
"""

import re
from collections.abc import Iterable
from typing import Final

type Image = tuple[str | None, ...]

# Under these settings, equal values have equal texts on every node.
CANONICAL_OUTPUT: Final = {
    "timezone": "UTC",
    "extra_float_digits": "1",
    "datestyle": "ISO, YMD",
    "intervalstyle": "postgres",
    "bytea_output": "hex",
    "lc_monetary": "C",
    "quote_all_identifiers": "off",
    "search_path": "pg_catalog",
}
# Under these, such a text is also read back as the same value.
CANONICAL: Final = CANONICAL_OUTPUT | {"array_nulls": "on", "xmloption": "content", "standard_conforming_strings": "on"}

# Joins records. The backslashes inside a record come in pairs, so a single one between two parentheses is never data.
SEPARATOR: Final = "\\"
_BETWEEN_RECORDS: Final = f"){SEPARATOR}("
_SPECIAL: Final = re.compile(r'["\\(),\s]', re.ASCII)


def count_records(records: str) -> int:
    """Return the number of composite values in a text that joins them with SEPARATOR."""
    return records.count(_BETWEEN_RECORDS) + 1


def parse_records(records: str) -> list[Image]:
    """Return the fields, as text, of each composite value in a text that joins them with SEPARATOR."""
    # Every other piece is outside the quotes. Its commas become NUL, which no text of PostgreSQL contains.
    pieces = records[1:-1].split('"')
    pieces[::2] = '"'.join(pieces[::2]).replace(",", "\0").split('"')
    return [
        tuple([_unquoted(field) if '"' in field else field or None for field in text.split("\0")])
        for text in '"'.join(pieces).split(_BETWEEN_RECORDS)
    ]


def fields(record: str) -> Image:
    """Return the fields of one composite value, as text."""
    return parse_records(record)[0]


def _unquoted(field: str) -> str:
    return field[1:-1].replace('""', '"').replace("\\\\", "\\")


def record(values: Iterable[str | None]) -> str:
    """Return the literal of a composite value, as record_out writes it."""
    return f"({','.join(map(_field, values))})"


def _field(value: str | None) -> str:
    if value is None:
        return ""
    if value and not _SPECIAL.search(value):
        return value
    return '"' + value.replace("\\", "\\\\").replace('"', '""') + '"'
