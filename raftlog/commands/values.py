"""Restores arguments and results by their annotations, and refuses values that would not arrive as they were sent.

The log stores plain values (codec.py), and so names none of the project's classes. The receiver converts a plain value
to the annotated type with msgspec. The sender first makes the same round trip and compares, so whatever a conversion
would lose is reported before anything is proposed or committed.
"""

from __future__ import annotations

import dataclasses
import datetime
import enum
import itertools
import types
import typing
import uuid
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Any, Final

import msgspec
from msgspec import inspect as info

from raftlog.commands import codec
from raftlog.commands.codec import CannotEncode

# The codec preserves these, so msgspec must not parse them from a str. Decimal is absent so that an int is accepted.
_PRESERVED: Final = (bytes, datetime.datetime, datetime.date, datetime.time, datetime.timedelta, uuid.UUID)
# Decoding is recursive, and a value that the sender can just decode would exceed the recursion limit in the worker.
MAX_DEPTH: Final = 64
_SHOWN: Final = 60  # characters of a value in a message


class Mismatch(Exception):
    """A call was made for another signature. The message quotes no value."""


class ValueType:
    """The annotation of one parameter or result. Thread-safe.

    Args:
        annotation: A type, or the source text of one.
        namespace: The globals in which such a text is evaluated.
        is_optional: Whether None is allowed too, as for `note: str = None`.

    Raises:
        TypeError: No value of this type can be replicated. A forward reference raises this error on its first use
            instead.
    """

    def __init__(
        self, annotation: Any = Any, namespace: dict[str, Any] | None = None, *, is_optional: bool = False
    ) -> None:
        self._is_optional = is_optional
        self._annotation = annotation
        self._namespace = namespace or {}
        self._type: Any = None  # until the annotation is resolved. Racing threads set the same value
        try:
            self._type = self._resolve()
        except NameError:  # the module may define the name further down
            pass

    @property
    def type(self) -> Any:
        if self._type is None:
            try:
                self._type = self._resolve()
            except NameError:  # the type is imported only for type checkers
                self._type = Any
        return self._type

    def _resolve(self) -> Any:
        holder = types.SimpleNamespace(__annotations__={"value": self._annotation})
        resolved = typing.get_type_hints(holder, self._namespace, include_extras=True)["value"]
        if resolved in (typing.NoReturn, typing.Never):
            return type(None)
        if self._is_optional:
            resolved = typing.Optional[resolved]  # noqa: UP045  (not every annotation supports `|`)
        for part in _parts(info.type_info(resolved), seen=set()):
            _refuse_unsupported(part)
        return resolved

    def restore(self, plain: Any) -> Any:
        """Convert a value from codec.decode() to this type.

        Raises msgspec.ValidationError, and whatever a dataclass's `__post_init__()` raises.
        """
        return msgspec.convert(plain, self.type, builtin_types=_PRESERVED)

    def receive(self, plain: Any) -> Any:
        """Like restore(), for an argument that may come from another release.

        Raises Mismatch if the argument has another form, and whatever a dataclass's `__post_init__()` raises.
        """
        if self._is_exact_number(plain):
            return plain
        try:
            value = self.restore(plain)
        except msgspec.ValidationError as error:
            # msgspec wraps a ValueError or TypeError of that method, and msgspec's own errors have no cause.
            raise error.__cause__ or Mismatch("the argument does not fit") from None
        if name := _dropped_field(plain, value):
            raise Mismatch(f"lacks the field {name!r}")
        return value

    def check(self, value: Any) -> Any:
        """Return `value` in the form that the receiver will get. Raises CannotEncode unless that is the same value."""
        if self._is_exact_number(value):
            return value
        plain = codec.decode(codec.encode(value))
        try:
            arrived = self.restore(plain)
        except msgspec.ValidationError as error:
            raise CannotEncode("", f"is {_shown(value)}, which does not fit its annotation: {error}") from None
        _compare(value, arrived)
        return arrived

    def _is_exact_number(self, value: Any) -> bool:
        """Most arguments and results are keys, for which the round trip would take longer than a query."""
        return type(value) is int and self.type in (int, Any) and codec.MIN_INT <= value <= codec.MAX_INT


def needs_annotation(value: Any, encoded: bytes) -> bool:
    """Return whether codec.decode() alone would not give `value` back."""
    if value is None or type(value) is int:
        return False
    try:
        _compare(value, codec.decode(encoded))
    except CannotEncode:
        return True
    return False


# Annotations


def _parts(node: Any, seen: set[int]) -> Iterator[info.Type]:
    """Yield a type of msgspec.inspect and all types within it. `seen` ends the search in a recursive dataclass."""
    if isinstance(node, tuple):
        for item in node:
            yield from _parts(item, seen)
    elif isinstance(node, info.Field):
        yield from _parts(node.type, seen)
    elif isinstance(node, info.Type) and id(node) not in seen:
        seen.add(id(node))
        yield node
        yield from _parts(msgspec.structs.astuple(node), seen)


def _refuse_unsupported(part: info.Type) -> None:
    is_attrs_class = isinstance(part, info.DataclassType) and not dataclasses.is_dataclass(
        typing.get_origin(part.cls) or part.cls
    )
    if is_attrs_class or (isinstance(part, info.CustomType) and part.cls is not object):
        kind: Any = part.cls  # type: ignore[attr-defined]
        advice = "its primary key" if hasattr(kind, "_meta") else "a dataclass, an Enum or a built-in type"
        raise TypeError(f"{getattr(kind, '__qualname__', kind)} cannot be replicated; use {advice}")


# Values


def _dropped_field(plain: Any, value: Any) -> str:
    """Return the name of a field that msgspec has ignored because the receiver's class lacks that field, or ""."""
    pairs: Iterable[tuple[Any, Any]] = ()
    if isinstance(plain, dict) and isinstance(fields := codec.fields_of(value) or value, dict):
        if fields is value and len(fields) == len(plain) and fields.keys() != plain.keys():  # converted keys
            pairs = zip(plain.values(), fields.values(), strict=True)
        elif dropped := plain.keys() - fields.keys():
            return str(min(dropped, key=str))
        else:
            pairs = ((item, fields[name]) for name, item in plain.items())
    elif isinstance(plain, list | tuple) and isinstance(value, list | tuple):
        pairs = zip(plain, value, strict=False)
    return next(filter(None, itertools.starmap(_dropped_field, pairs)), "")


def _compare(sent: Any, arrived: Any, path: str = "", depth: int = 0) -> None:
    """Raise CannotEncode at the first place where the two values differ."""
    if depth > MAX_DEPTH:
        raise CannotEncode("", f"is nested more than {MAX_DEPTH} levels deep; pass a flatter value")
    sent, arrived = _sets_in_order(sent, arrived)
    fields = codec.fields_of(sent)
    is_named_tuple = isinstance(sent, tuple) and hasattr(sent, "_fields")
    if (fields is not None or is_named_tuple or isinstance(sent, enum.Enum)) and type(arrived) is not type(sent):
        advice = f"annotate it with {type(sent).__qualname__}, or pass a built-in type"
        raise CannotEncode(path, f"is {_shown(sent)}, but would arrive as {_shown(arrived)}; {advice}")

    if fields is not None:
        for name, item in fields.items():
            _compare(item, getattr(arrived, name), f"{path}.{name}", depth + 1)
    elif isinstance(sent, dict) and isinstance(arrived, dict) and len(sent) == len(arrived):
        for (key, item), (arrived_key, arrived_item) in zip(sent.items(), arrived.items(), strict=True):
            _compare(key, arrived_key, f"{path}[{key!r}]", depth + 1)
            _compare(item, arrived_item, f"{path}[{key!r}]", depth + 1)
    elif isinstance(sent, list | tuple) and isinstance(arrived, list | tuple) and len(sent) == len(arrived):
        for position, (item, arrived_item) in enumerate(zip(sent, arrived, strict=True)):
            _compare(item, arrived_item, f"{path}[{position}]", depth + 1)
    elif not _is_equal(sent, arrived):
        raise CannotEncode(path, f"is {_shown(sent)}, but would arrive as {_shown(arrived)}; pass the annotated type")


def _sets_in_order(sent: Any, arrived: Any) -> tuple[Any, Any]:
    if isinstance(sent, set | frozenset) and isinstance(arrived, set | frozenset):
        return sorted(sent, key=codec.encode), sorted(arrived, key=codec.encode)
    return sent, arrived


def _is_equal(sent: Any, arrived: Any) -> bool:
    if isinstance(sent, float | Decimal) and isinstance(arrived, float | Decimal):
        if isinstance(sent, float) != isinstance(arrived, float):
            return False  # otherwise 0.5 would be accepted for a Decimal, and 0.1 refused
        if str(sent) == str(arrived):  # NaN is not equal to itself
            return True
    return bool(sent == arrived)


def _shown(value: Any) -> str:
    text = repr(value)
    return f"{text if len(text) <= _SHOWN else text[: _SHOWN - 3] + '…'} ({type(value).__name__})"
