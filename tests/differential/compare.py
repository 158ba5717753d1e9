"""How two sides of the differential test differ: in what a step gave, and in what their databases hold.

Between the hosts of a cluster nothing may differ. Between Django's own backend and raftlog's three things do:
auto-increment keys, readings of the clock, and what comes by chance. Columns of the latter two have names that begin
with `now` and `any`. A row's key is left out, and a reference to one is replaced by the values of the row that it
refers to.
"""

import datetime
from collections import Counter
from typing import Any, Final

from django.db.models import Expression

from tests.differential.pictures import Picture, Table

CLOCK: Final = "now"
CHANCE: Final = "any"
# The length of a chain of references that the comparison follows.
DEPTH: Final = 2
MAX_SHOWN: Final = 6


def outcomes(stock: list[Any], other: list[Any]) -> str:
    """The difference between two lists of notes, or "" if there is none."""
    for mine, theirs in zip(stock, other, strict=False):
        if not is_identical(mine, theirs):
            return f"stock gave {shown(mine)}\nraftlog gave {shown(theirs)}"
    if len(stock) != len(other):
        return (
            f"stock gave {len(stock)} results, the last {shown(stock[-1:])}\nraftlog {len(other)}, {shown(other[-1:])}"
        )
    return ""


def is_identical(mine: Any, theirs: Any) -> bool:
    if isinstance(mine, Exception):
        return type(mine).__name__ in [
            base.__name__ for base in type(theirs).__mro__
        ]  # each side has its own classes for a model's exceptions
    return repr(hidden(mine)) == repr(hidden(theirs))  # repr(), because 1 == 1.0 == True


def hidden(value: Any) -> Any:
    """A note, without the values that may differ between the sides."""
    if isinstance(value, list):
        return [hidden(item) for item in value]
    if isinstance(value, dict):
        return {name: veil(name, hidden(item)) for name, item in value.items()}
    if isinstance(value, Expression):  # the database's value is known only after a read
        return type(value)
    return value


def veil(column: str, value: Any) -> Any:
    """The value. For a time of the clock or a random value, only its type."""
    if value is None or not column.startswith((CLOCK, CHANCE)):
        return value
    return datetime.datetime if column.startswith(CLOCK) else type(value)


def shown(value: Any) -> str:
    return f"{type(value).__name__}: {value}".strip() if isinstance(value, Exception) else repr(value)


def hosts(one: Picture, other: Picture) -> str:
    """How two hosts of a cluster differ."""
    return _schemas("host 0", one, "host 1", other) or _rows(
        "host 0", {name: table.rows for name, table in one.tables.items()},
        "host 1", {name: table.rows for name, table in other.tables.items()},
    )  # fmt: skip


def sides(stock: Picture, other: Picture) -> str:
    """How a host of a cluster differs from Django's own backend."""
    return _schemas("stock", stock, "raftlog", other) or _rows(
        "stock", without_keys(stock), "raftlog", without_keys(other)
    )


def _schemas(left: str, one: Picture, right: str, other: Picture) -> str:
    lines = [f"only {left}: {line}" for line in sorted(one.schema - other.schema)]
    lines += [f"only {right}: {line}" for line in sorted(other.schema - one.schema)]
    return "\n".join(lines[:MAX_SHOWN])


def _rows(left: str, one: dict[str, list[Any]], right: str, other: dict[str, list[Any]]) -> str:
    lines = []
    for name in sorted(one.keys() | other.keys()):
        mine, theirs = Counter(map(repr, one.get(name, []))), Counter(map(repr, other.get(name, [])))
        lines += [f"{name}, only {left}: {row}" for row in sorted((mine - theirs).elements())]
        lines += [f"{name}, only {right}: {row}" for row in sorted((theirs - mine).elements())]
    return "\n".join(lines[:MAX_SHOWN])


def without_keys(picture: Picture) -> dict[str, list[Any]]:
    """The rows of each table, without the values that may differ between the sides."""
    plain = {name: [_plain(table, row, {}) for row in table.rows] for name, table in picture.tables.items()}
    for _ in range(DEPTH):
        by_key = {
            name: {
                row[table.columns.index(table.key)]: known for row, known in zip(table.rows, plain[name], strict=True)
            }
            for name, table in picture.tables.items()
            if table.key
        }
        plain = {name: [_plain(table, row, by_key) for row in table.rows] for name, table in picture.tables.items()}
    return plain


def _plain(table: Table, row: tuple[Any, ...], by_key: dict[str, dict[Any, Any]]) -> tuple[Any, ...]:
    found = []
    for column, value in zip(table.columns, row, strict=True):
        target = table.references.get(column)
        if column == table.key:
            continue
        if target is not None and value is not None:
            found.append(by_key.get(target, {}).get(value, "a row"))
        else:
            found.append(veil(column, value))
    return tuple(found)
