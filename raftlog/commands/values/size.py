"""Tells whether a value is too large before it is copied or encoded.

A value whose parts are shared, such as `[row] * count`, can be small in memory, and yet exhaust it when it is encoded.
"""

import enum
from collections.abc import Collection
from decimal import Decimal
from typing import Any, Final

from django.utils.functional import Promise

from raftlog.commands.values import named

_BOUNDED: Final = named.BUILT_IN - {str, bytes, Decimal}  # these count only as an item
_STORED: Final = frozenset({str, bytes, list, tuple, set, frozenset, dict})  # of a record's other attributes


def least_size(value: Any, limit: int) -> int:
    """Return a lower bound for the encoding's bytes: one for each item and each character. Counting ends past `limit`.

    The time depends on the memory that the value takes, and not on the size of its encoding.
    """
    try:
        return _least_size(value, limit, {})
    except RecursionError:  # the codec has the message for a value that contains itself
        return 0


def _least_size(value: Any, limit: int, known: dict[int, tuple[Any, int]]) -> int:
    """Compute least_size() recursively.

    `known` has the sizes of the values seen so far. It holds each value, so that no other can get that `id`.
    """
    if id(value) in known:
        return known[id(value)][1]
    size, parts = _split(value)
    for part in parts:
        if size > limit:
            break
        if type(part) is str:
            size += len(part)
        elif type(part) not in _BOUNDED:
            size += _least_size(part, limit, known)
    known[id(value)] = value, size
    return size


def _split(value: Any) -> tuple[int, Collection[Any]]:
    """Return the bytes that a value takes by itself, and the values that it contains."""
    if isinstance(value, enum.Enum):
        return 0, [value.value]
    if isinstance(value, dict):
        return len(value), [*value.keys(), *value.values()]
    if isinstance(value, (list, tuple, set, frozenset)):
        return len(value), value
    if isinstance(value, (str, bytes, bytearray, memoryview)):
        return len(value), ()
    if isinstance(value, (Decimal, Promise)):
        return len(str(value)), ()
    if named.is_record_class(type(value)):
        fields = {name: getattr(value, name) for name in named.declared_fields(type(value))}
        stored = [each for each in named.other_attributes(value, fields).values() if type(each) in _STORED]
        return len(fields), [*fields.values(), *stored]
    return 0, ()
