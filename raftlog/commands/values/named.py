"""The stored form of Enum members, dataclasses and named tuples, which keeps their names (rule: stored values).

A position or an `auto()` value may mean something else in the release that reads it. The class is not stored, so that
it can be moved or renamed. The functions are thread-safe.
"""

import dataclasses
import datetime
import enum
import functools
import inspect
from collections.abc import Callable, Collection, Iterable, Mapping
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
from django.utils.functional import cached_property

SCALARS: Final = frozenset({type(None), bool, int, str, bytes})
BUILT_IN: Final = SCALARS | {float, Decimal, UUID, datetime.datetime, datetime.date, datetime.time, datetime.timedelta}
_NO_DEFAULT = sentinel("_NO_DEFAULT")
_CONSTANT_FACTORIES: Final = (list, tuple, dict, set, frozenset, str, bytes, int, float, bool, Decimal)
_COLLECTIONS: Final = (list, tuple, set, frozenset)


def _once_per_class[T](function: Callable[[Any], T]) -> Callable[[Any], T]:
    """Cache a fact about a class, because a value may hold thousands of its instances."""
    return functools.lru_cache(maxsize=1024)(function)


class Mismatch(Exception):
    """A value was stored for another signature. The message has no subject, and quotes no value."""


# Members


@dataclasses.dataclass(frozen=True)
class EnumMember:
    """A member of an Enum."""

    names: tuple[str, ...]  # a Flag has one for each named bit, and a result of `_missing_()` has none
    value: Any = dataclasses.field(hash=False)
    equals_value: bool  # as for Django's choices
    unnamed_bits: int = 0


def member_of(member: enum.Enum) -> EnumMember:
    equals_value = bool(member == member.value)
    if isinstance(member, enum.Flag):
        bits = [bit for bit in type(member) if bit in member]
        unnamed_bits = member.value - sum(bit.value for bit in bits)
        return EnumMember(tuple(sorted(str(bit.name) for bit in bits)), member.value, equals_value, unnamed_bits)
    return EnumMember((member.name,) if member.name in type(member).__members__ else (), member.value, equals_value)


def find_member(kind: Any, stored: EnumMember) -> Any:
    """Return the member of the Enum `kind` that has the stored name. Raises Mismatch."""
    try:
        members = [kind[name] for name in stored.names]
        if len(members) == 1 and not stored.unnamed_bits:
            return members[0]
        is_flag = issubclass(kind, enum.Flag)
        found = kind(stored.unnamed_bits if is_flag else stored.value)
    except KeyError, ValueError:
        raise Mismatch(f"lacks the given member of {kind.__name__}") from None
    if member_of(found).names or (members and not is_flag):
        raise Mismatch(f"has another name for the given value of {kind.__name__}")
    for member in members:
        found |= member
    return found


# Records


class Record(dict[str, Any]):
    """The fields of a dataclass, a msgspec.Struct or a named tuple.

    `at_default` names those that equal a default. `attributes` has the other attributes that need no annotation.
    """

    def __init__(
        self, fields: Mapping[str, Any], at_default: Collection[str], is_tuple: bool, attributes: dict[str, Any]
    ) -> None:
        super().__init__(fields)
        self.at_default = at_default
        self.is_tuple = is_tuple
        self.attributes = attributes


class Default(NamedTuple):
    """The default of a field: a value, a factory, or neither."""

    value: Any = _NO_DEFAULT
    factory: Callable[[], Any] | None = None


def is_record_class(kind: Any) -> bool:
    return isinstance(kind, type) and _has_fields(kind)


@_once_per_class
def _has_fields(kind: type) -> bool:
    if issubclass(kind, enum.Enum | EnumMember):
        return False
    is_named_tuple = issubclass(kind, tuple) and hasattr(kind, "_field_defaults")
    return is_named_tuple or issubclass(kind, msgspec.Struct) or dataclasses.is_dataclass(kind)


@_once_per_class
def declared_fields(kind: Any) -> Mapping[str, Default]:
    if issubclass(kind, tuple):
        named_tuple: Any = kind
        return {name: Default(named_tuple._field_defaults.get(name, _NO_DEFAULT)) for name in named_tuple._fields}
    is_struct = issubclass(kind, msgspec.Struct)
    fields: Any = msgspec.structs.fields(kind) if is_struct else dataclasses.fields(kind)
    missing = msgspec.NODEFAULT if is_struct else dataclasses.MISSING
    return {
        field.name: Default(
            _NO_DEFAULT if field.default is missing else field.default,
            None if field.default_factory is missing else field.default_factory,
        )
        for field in fields
    }


def record_of(instance: Any) -> Record:
    declared = declared_fields(type(instance))
    fields = {name: getattr(instance, name) for name in declared}
    at_default = [name for name, value in fields.items() if _is_at_default(value, declared[name])]
    attributes = {name: value for name, value in other_attributes(instance, fields).items() if is_built_in(value)}
    return Record(fields, at_default, isinstance(instance, tuple), attributes)


def other_attributes(instance: Any, fields: Collection[str]) -> dict[str, Any]:
    """Return what a record holds besides its fields. A cached property is left out: the receiver computes it."""
    return {
        name: value
        for name, value in attributes_of(instance).items()
        if name not in fields
        and not isinstance(getattr(type(instance), name, None), cached_property | functools.cached_property)
    }


def is_built_in(value: Any) -> bool:
    kind = type(value)
    if kind is dict:
        return _are_leaves(value) and (_are_leaves(value.values()) or all(map(is_built_in, value.values())))
    if kind is list or kind is tuple:
        return _are_leaves(value) or all(map(is_built_in, value))
    if kind is set or kind is frozenset:
        return _are_leaves(value)
    return kind in BUILT_IN


def _are_leaves(values: Iterable[Any]) -> bool:
    return BUILT_IN.issuperset(map(type, values))


def _is_at_default(value: Any, default: Default) -> bool:
    """Return whether a field's value equals its default.

    A factory is called only if its result is constant, because any other may read a clock or allocate a number.
    """
    factory = default.factory
    if factory is None:
        return default.value is not _NO_DEFAULT and is_same(value, default.value)
    if type(value) is factory and is_record_class(factory):
        record = record_of(value)
        return len(record.at_default) == len(record)
    is_literal = inspect.isfunction(factory) and not (factory.__code__.co_names or factory.__closure__)
    return (is_literal or factory in _CONSTANT_FACTORIES) and is_same(value, factory())


def known_fields(stored: dict[str, Any], names: Collection[str]) -> dict[str, Any]:
    """Return the fields that are in `names`. Raises Mismatch if any other was not left at its default."""
    for name in stored:
        if name not in names and not (isinstance(stored, Record) and name in stored.at_default):
            raise Mismatch(f"lacks the field {name!r}")
    return {name: value for name, value in stored.items() if name in names}


def new_instance(kind: Any, given: dict[str, Any]) -> Any:
    """Fill in the defaults, and make an instance without a dataclass's `__init__()`. Raises Mismatch."""
    fields = {}
    for name, default in declared_fields(kind).items():
        if name in given:
            fields[name] = given[name]
        elif default.factory is not None:
            fields[name] = default.factory()
        elif default.value is not _NO_DEFAULT:
            fields[name] = default.value
        else:
            raise Mismatch(f"requires the field {name!r}")
    if issubclass(kind, tuple):
        return tuple.__new__(kind, fields.values())
    if issubclass(kind, msgspec.Struct):
        return kind(**fields)
    instance = object.__new__(kind)
    for name, value in fields.items():
        object.__setattr__(instance, name, value)
    return instance


def set_attribute(instance: Any, name: str, value: Any) -> None:
    """Set an attribute, even on an instance of a frozen class."""
    if not isinstance(instance, msgspec.Struct):
        object.__setattr__(instance, name, value)
    elif name in instance.__struct_fields__:
        msgspec.structs.force_setattr(instance, name, value)
    else:
        vars(instance)[name] = value


def attributes_of(instance: Any) -> dict[str, Any]:
    """Return what an instance holds in its slots and its `__dict__`."""
    in_slots = {name: getattr(instance, name) for name in _slots_of(type(instance)) if hasattr(instance, name)}
    return in_slots | getattr(instance, "__dict__", {})


@_once_per_class
def _slots_of(kind: type) -> tuple[str, ...]:
    slots = (name for base in kind.__mro__ for name in vars(base).get("__slots__", ()))
    return tuple(name for name in slots if name not in ("__dict__", "__weakref__"))


# Whole values


def plain(stored: Any, *, strict: bool = False) -> Any:
    """Replace each member in a decoded value with its value, and each record with a dict.

    If `strict`, raise Mismatch instead where the replacement would not equal the original.
    """
    if type(stored) in BUILT_IN:
        return stored
    if isinstance(stored, EnumMember):
        if strict and not stored.equals_value:
            raise Mismatch("is not an Enum")
        return plain(stored.value)
    if isinstance(stored, dict):
        if strict and isinstance(stored, Record):
            raise Mismatch("has no named fields")
        replaced = {}
        for key, item in stored.items():
            plain_key = key if type(key) is str else plain(key, strict=strict)
            replaced[plain_key] = item if type(item) in BUILT_IN else plain(item, strict=strict)
        return replaced
    if isinstance(stored, _COLLECTIONS):
        return type(stored)([item if type(item) in BUILT_IN else plain(item, strict=strict) for item in stored])
    return stored


def is_same(first: Any, second: Any) -> bool:
    """Return whether two values are equal, including the fields that are declared with `compare=False`."""
    try:
        return first is second or bool(first == second and canonical(first) == canonical(second))
    except ArithmeticError, TypeError, ValueError:  # a default may be anything, such as an array
        return False


def canonical(value: Any) -> Any:
    """Return one form for all equal values, which stays the same if a class gains a field with a default."""
    if type(value) in SCALARS:
        return value
    if isinstance(value, enum.Enum):
        member = member_of(value)
        if member.equals_value or not member.names:
            return canonical(member.value)
        return dataclasses.replace(member, value=None)
    if is_record_class(type(value)):
        record = record_of(value)
        value = {name: item for name, item in record.items() if name not in record.at_default}
    if isinstance(value, dict):
        pairs = [(canonical(key), canonical(item)) for key, item in dict(value).items()]
        return dict(sorted(pairs, key=lambda pair: repr(pair[0])))
    for base, kind in ((list, list), (tuple, tuple), (set, frozenset), (frozenset, frozenset)):
        if isinstance(value, base):
            return kind(map(canonical, value))
    return _canonical_scalar(value)


def _canonical_scalar(value: Any) -> Any:
    if isinstance(value, datetime.datetime) and value.utcoffset() is not None:
        return value.astimezone(datetime.UTC) if datetime.MINYEAR < value.year < datetime.MAXYEAR else value
    if not (isinstance(value, float | Decimal) and Decimal(str(value)).is_finite()):
        return value
    if -(2**63) <= value < 2**64 and value == int(value):
        return int(value)
    if isinstance(value, float):
        return value
    sign, digits, exponent = value.as_tuple()  # normalize() would round to the context's precision
    kept = tuple(bytes(digits).rstrip(b"\0"))
    return Decimal((sign, kept, int(exponent) + len(digits) - len(kept)))
