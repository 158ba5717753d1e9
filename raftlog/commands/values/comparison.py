"""Compares a value with what its receiver would get, and says where the two differ."""

import enum
from datetime import datetime
from decimal import Decimal
from typing import Any, Final

from raftlog.commands.values import named
from raftlog.commands.values.codec import CannotEncode, try_to_encode

# Decoding is recursive, and a value that the sender can just decode would exceed the recursion limit in the worker.
MAX_DEPTH: Final = 64
_LEAVES: Final = named.BUILT_IN - {Decimal}  # `==` raises an error for a signalling NaN
_SHOWN: Final = 60  # characters of a value in a message


def compare(sent: Any, arrived: Any, path: str = "", depth: int = 0) -> None:
    """Raise CannotEncode at the first place where the two values differ."""
    if depth > MAX_DEPTH:
        raise CannotEncode("", f"is nested more than {MAX_DEPTH} levels deep; pass a flatter value")
    kind = type(sent)
    is_same_type = kind is type(arrived)
    if is_same_type and kind is dict and len(sent) == len(arrived):
        _compare_dicts(sent, arrived, path, depth + 1)
    elif is_same_type and kind in (list, tuple) and len(sent) == len(arrived):
        _compare_sequences(sent, arrived, path, depth + 1)
    elif not (kind in named.BUILT_IN and _is_equal(sent, arrived)):
        _compare_any(sent, arrived, path, depth)


def _compare_any(sent: Any, arrived: Any, path: str, depth: int) -> None:
    """Compare two values of any type, and raise CannotEncode if they differ.

    compare() has shortcuts for the most common types.
    """
    sent, arrived = _sets_in_order(sent, arrived)
    is_record = named.is_record_class(type(sent))
    # A field with choices holds a member in a new row and its value in a loaded one, so either may stand for the other.
    needs_class = is_record or (isinstance(sent, enum.Enum) and (isinstance(arrived, enum.Enum) or sent != arrived))
    if needs_class and type(arrived) is not type(sent):
        advice = f"annotate it with {type(sent).__qualname__}, or pass a built-in type"
        raise CannotEncode(path, f"is {shown(sent)}, but would arrive as {shown(arrived)}; {advice}")

    if is_record:
        _compare_attributes(sent, arrived, path, depth + 1)
    elif isinstance(sent, dict) and isinstance(arrived, dict) and len(sent) == len(arrived):
        _compare_dicts(sent, arrived, path, depth + 1)
    elif isinstance(sent, list | tuple) and isinstance(arrived, list | tuple) and len(sent) == len(arrived):
        _compare_sequences(sent, arrived, path, depth + 1)
    elif not _is_equal(sent, arrived):
        raise CannotEncode(path, f"is {shown(sent)}, but would arrive as {shown(arrived)}; pass the annotated type")


def _is_same_leaf(sent: Any, arrived: Any, depth: int) -> bool:
    """Return whether two items are equal scalars of the same type.

    This shortcut saves building the path of each item of a container.
    """
    return type(sent) in _LEAVES and type(sent) is type(arrived) and depth <= MAX_DEPTH and sent == arrived


def _compare_dicts(sent: Any, arrived: Any, path: str, depth: int) -> None:
    for (key, item), (arrived_key, arrived_item) in zip(sent.items(), arrived.items(), strict=True):
        if not _is_same_leaf(key, arrived_key, depth):
            compare(key, arrived_key, f"{path}[{key!r}]", depth)
        if not _is_same_leaf(item, arrived_item, depth):
            compare(item, arrived_item, f"{path}[{key!r}]", depth)


def _compare_sequences(sent: Any, arrived: Any, path: str, depth: int) -> None:
    for position, (item, arrived_item) in enumerate(zip(sent, arrived, strict=True)):
        if not _is_same_leaf(item, arrived_item, depth):
            compare(item, arrived_item, f"{path}[{position}]", depth)


def _compare_attributes(sent: Any, arrived: Any, path: str, depth: int) -> None:
    """Raise CannotEncode if a field or another attribute of a record would not arrive unchanged.

    An attribute that is not a field arrives only if the class computes it again.
    """
    fields = named.declared_fields(type(sent))
    for name in fields:
        item, arrived_item = getattr(sent, name), getattr(arrived, name)
        if not _is_same_leaf(item, arrived_item, depth):
            compare(item, arrived_item, f"{path}.{name}", depth)
    for name, value in named.other_attributes(sent, fields).items():
        if name == "__orig_class__":
            continue
        if not (hasattr(arrived, name) and named.is_same(value, getattr(arrived, name))):
            raise CannotEncode(f"{path}.{name}", f"would be lost; declare it as a field of {type(sent).__qualname__}")
        if not named.is_built_in(value) or try_to_encode(value) is None:
            advice = "declare it as a field, or use a cached_property to compute it on arrival"
            raise CannotEncode(f"{path}.{name}", f"cannot be stored, so it might arrive changed; {advice}")


def _sort_key(item: Any) -> str:
    return repr(named.canonical(item))


def _sets_in_order(sent: Any, arrived: Any) -> tuple[Any, Any]:
    if isinstance(sent, (set, frozenset)) and isinstance(arrived, (set, frozenset)):
        return sorted(sent, key=_sort_key), sorted(arrived, key=_sort_key)
    return sent, arrived


def _is_equal(sent: Any, arrived: Any) -> bool:
    if isinstance(sent, (float, Decimal)) and isinstance(arrived, (float, Decimal)):
        if isinstance(sent, float) != isinstance(arrived, float):
            return False  # otherwise 0.5 would be accepted for a Decimal, and 0.1 refused
        if str(sent) == str(arrived):  # NaN is not equal to itself
            return True
    if isinstance(sent, datetime) and isinstance(arrived, datetime):
        # In the hour that repeats when summer time ends, `==` is false unless both have the same tzinfo object.
        return sent == arrived or sent.isoformat() == arrived.isoformat()
    return bool(sent == arrived)


def shown(value: Any) -> str:
    text = repr(value)
    return f"{text if len(text) <= _SHOWN else text[: _SHOWN - 3] + '…'} ({type(value).__name__})"
