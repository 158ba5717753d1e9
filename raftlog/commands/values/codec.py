"""Serializes arguments and results as msgpack, with extension types for the types that msgpack lacks.

- Preserved: None, bool, int (-2**63 to 2**64-1), float, str, bytes, datetime, date, time, timedelta, Decimal, UUID.
  A datetime keeps its `ZoneInfo` or fixed offset, and REST framework's `ErrorDetail` keeps its code.
- Containers: list and tuple, and set, frozenset and dict with items or keys of these types.
- Named: an Enum member is decoded as an `EnumMember`, and a dataclass or named tuple as a `Record` (named.py).
  value_type.py restores them by annotation, and `named.plain()` prepares them for display.

Everything else is rejected. The functions are thread-safe.
"""

import contextlib
import dataclasses
import datetime
import enum
import functools
import importlib
import struct
import sys
import uuid
from collections.abc import Callable
from decimal import Decimal
from hashlib import blake2b
from typing import Any, Final, NoReturn
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec
from django.utils.functional import Promise
from msgspec.msgpack import Ext

from raftlog.apply.transactions.write_set import Actor
from raftlog.apply.undecodable import DECODE_ERRORS
from raftlog.commands.values import named
from raftlog.commands.values.date_classes import unfrozen
from raftlog.exceptions import InvalidArguments

MIN_INT: Final = -(2**63)
MAX_INT: Final = 2**64 - 1
DIGEST_BYTES: Final = 16

# Extension type codes. They are stored in logs, so never change or reuse one.
EXT_DATETIME_UTC: Final = 1
EXT_DATETIME_NAIVE: Final = 2
EXT_DATE: Final = 3
EXT_TIME: Final = 4
EXT_TIMEDELTA: Final = 5
EXT_DECIMAL: Final = 6
EXT_UUID: Final = 7
EXT_PAIRS: Final = 8  # a dict with keys for which msgpack has no type
EXT_TUPLE: Final = 9
EXT_DATETIME_ZONED: Final = 10  # in a time zone other than datetime.UTC
EXT_TYPED_RESULT: Final = 11
EXT_SET: Final = 12
EXT_FROZENSET: Final = 13
EXT_MEMBER: Final = 14
EXT_RECORD: Final = 15
EXT_ERROR_DETAIL: Final = 16

_REST_EXCEPTIONS: Final = "rest_framework.exceptions"
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_MICROSECOND: Final = datetime.timedelta(microseconds=1)
_INT64: Final = struct.Struct(">q")
_TIMEDELTA: Final = struct.Struct(">iii")


class CannotEncode(InvalidArguments):
    """A value has a type that cannot be replicated. `path` locates the value, and `reason` says what to do."""

    def __init__(self, path: str, reason: str) -> None:
        self.path = path
        self.reason = reason
        super().__init__(path, reason)

    def __str__(self) -> str:
        return f"{self.path or 'the value'} {self.reason}"


@dataclasses.dataclass(frozen=True)
class TypedResult:
    """A result that only the return annotation of its function can restore, such as an Enum member."""

    function: str  # the name of a command, or the path of a function with `@idempotent`
    value: Any


def encode(value: Any) -> bytes:
    """Encode a value as msgpack. Raises CannotEncode, naming the place in `value` and the type."""
    return _encode(_pack, value)


def as_typed_result(function: str, encoded: bytes) -> bytes:
    """Return the encoding of a TypedResult, given that of its value."""
    return _encoder.encode(_Nested(EXT_TYPED_RESULT, [function, msgspec.Raw(encoded)]))


def _encode(pack: Callable[[Any], Any], value: Any) -> bytes:
    try:
        return _encoder.encode(pack(value))
    except RecursionError as error:
        raise CannotEncode("", "is nested too deeply, or contains itself; pass a flat value") from error
    except UnicodeEncodeError as error:
        raise CannotEncode("", f"contains text that is not valid Unicode: {error}; pass it as bytes") from error


def decode(data: bytes | memoryview) -> Any:
    """Decode a value. Raises msgspec.DecodeError if `data` was not produced by encode()."""
    return _decode(_decoder, data)


def digest(value: Any) -> bytes:
    """Return a 16-byte hash of `value`, which is the same for equal values. Raises CannotEncode."""
    return blake2b(encode_canonical(value), digest_size=DIGEST_BYTES).digest()


def encode_canonical(value: Any) -> bytes:
    """Return the same bytes for equal values. Raises CannotEncode."""
    return _encode(_pack_canonical, value)


class Keyed(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An idempotency key, and a digest of the command and arguments proposed under it (idempotency_table.py)."""

    scope: str
    key: str
    digest: bytes
    namespace: str = ""  # from the caller's command middleware


class CommandBody(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The body of a COMMAND payload. `keyed` is the call's idempotency key, if it has one."""

    name: str
    arguments: dict[str, Any]
    keyed: Keyed | None = None
    # What each command middleware has captured, by its name. write_set.actor_of() relies on this field's position.
    context: dict[str, Any] = {}
    required: list[str] = []  # the names of the middleware without which the call must not run

    @property
    def actor(self) -> Actor | None:
        """The call's actor, or None if it has none. Raises msgspec.ValidationError."""
        fields = self.context.get("actor")
        return None if fields is None else msgspec.convert(fields, Actor)


def encode_command(
    name: str,
    arguments: dict[str, Any],
    keyed: Keyed | None = None,
    context: dict[str, Any] | None = None,
    required: list[str] | None = None,
) -> bytes:
    """Encode the body of a call. CommandBody describes the fields."""
    key = keyed and [keyed.scope, keyed.key, keyed.digest, keyed.namespace]
    return encode([name, arguments, key, context or {}, required or []])


def decode_command(body: bytes | memoryview) -> CommandBody:
    """Decode the body of a call. Raises msgspec.DecodeError (ValidationError included)."""
    decoded: CommandBody = _decode(_command_decoder, body)
    return decoded


def name_of_command(body: bytes | memoryview) -> str:
    """Return the name in a call, even in one of a newer release, or "" if it has none."""
    try:
        return msgspec.msgpack.decode(body, type=_Named).name
    except DECODE_ERRORS:
        return ""


class _Named(msgspec.Struct, array_like=True):
    """The first field of a call, which is its name in every release."""

    name: str


# Encoding


class _Nested:
    """An extension whose data is a list."""

    def __init__(self, code: int, items: list[Any]) -> None:
        self.code = code
        self.items = items


def _encode_nested(nested: _Nested) -> Ext:
    return Ext(nested.code, _encoder.encode(nested.items))


def _pack_canonical(value: Any) -> Any:
    try:
        return _pack(named.canonical(value))
    except TypeError:  # a dataclass is a key or is in a set, for which _pack() has a better message
        return _pack(value)


def _pack(value: Any) -> Any:
    kind = type(value)
    if kind in _PLAIN:
        return value
    if kind is int:
        return value if MIN_INT <= value <= MAX_INT else _refuse_int(value)
    if kind is dict:
        return _pack_dict(value)
    if kind is list:
        return _pack_list(value)
    if kind is tuple:
        return _Nested(EXT_TUPLE, _pack_list(value))
    packer = _PACKERS.get(kind)
    return packer(value) if packer is not None else _pack_subclass(value)


def _refuse_int(value: int) -> NoReturn:
    raise CannotEncode("", f"is {_shown_int(value)}, beyond 64 bits; pass it as str or Decimal")


def _shown_int(value: int) -> str:
    return f"an int of {value.bit_length()} bits" if value.bit_length() > 256 else str(value)


def _pack_dict(value: dict[Any, Any]) -> dict[Any, Any] | _Nested:
    packed: list[tuple[Any, Any]] = []
    are_plain = True
    for key, item in value.items():
        try:
            packed_key = key
            if type(key) is not str:
                packed_key = _pack_key(key)
                are_plain = are_plain and type(packed_key) is not Ext
            packed.append((packed_key, item if type(item) in _PLAIN else _pack(item)))
        except CannotEncode as error:
            raise CannotEncode(f"[{key!r}]{error.path}", error.reason) from None
    return dict(packed) if are_plain else _Nested(EXT_PAIRS, packed)


def _pack_key(key: Any) -> Any:
    packed = _pack(key)
    if _is_container(key, packed):
        raise CannotEncode("", f"is a {type(key).__name__} as a key; join its parts into one str")
    return packed


def _is_container(value: Any, packed: Any) -> bool:
    """Return whether a value is encoded as a container.

    An Enum member counts as its value, because named.plain() puts that in its place.
    """
    return isinstance(_pack(value.value) if isinstance(value, enum.Enum) else packed, _Nested | list | dict)


def _pack_list(value: list[Any] | tuple[Any, ...]) -> list[Any]:
    packed: list[Any] = []
    try:
        for item in value:
            packed.append(item if type(item) in _PLAIN else _pack(item))
    except CannotEncode as error:
        raise CannotEncode(f"[{len(packed)}]{error.path}", error.reason) from None
    return packed


def _pack_set(value: set[Any] | frozenset[Any]) -> _Nested:
    """Pack a set or a frozenset. The items are sorted, so that equal sets have equal digests."""
    items = [_pack(item) for item in value]
    if any(map(_is_container, value, items)):
        raise CannotEncode("", "is a set of containers or dataclasses; pass a list")
    return _Nested(EXT_SET if isinstance(value, set) else EXT_FROZENSET, sorted(items, key=_encoder.encode))


def _pack_datetime(value: datetime.datetime) -> Ext:
    zone = value.tzinfo
    if zone is None:
        return Ext(EXT_DATETIME_NAIVE, _iso(value))
    if zone is datetime.UTC:
        return Ext(EXT_DATETIME_UTC, _INT64.pack((value - _EPOCH) // _MICROSECOND))
    if isinstance(zone, ZoneInfo) and zone.key:
        return Ext(EXT_DATETIME_ZONED, b"%s %s" % (_iso(value), zone.key.encode()))
    if _has_fixed_offset(zone, value.year):
        return Ext(EXT_DATETIME_ZONED, _iso(value))
    raise CannotEncode("", f"has the time zone {zone!r}; convert it to a ZoneInfo or a datetime.timezone")


def _has_fixed_offset(zone: datetime.tzinfo, year: int) -> bool:
    """Return whether a time zone has the same UTC offset in winter and in summer of `year`.

    The zone's class does not tell, because pydantic, dateutil and pytz have classes of their own. Neither does
    utcoffset(None), because without a date a zone may state its standard offset.
    """
    try:
        offset = zone.utcoffset(None)
    except AttributeError, NotImplementedError, TypeError:
        return False
    winter_and_summer = (datetime.datetime(year, month, 15, tzinfo=zone) for month in (1, 7))
    return offset is not None and all(day.utcoffset() == offset for day in winter_and_summer)


def _pack_time(value: datetime.time) -> Ext:
    if value.tzinfo is not None and value.utcoffset() is None:
        raise CannotEncode("", f"is a time in the zone {value.tzinfo}, which has no fixed offset; pass a datetime")
    return Ext(EXT_TIME, _iso(value))


def _iso(value: datetime.datetime | datetime.time) -> bytes:
    """Return the value in ISO 8601, followed by "~" if `fold` is set.

    `fold` marks the second occurrence of a time when clocks go back.
    """
    return (value.isoformat() + "~" * value.fold).encode()


def _pack_timedelta(value: datetime.timedelta) -> Ext:
    return Ext(EXT_TIMEDELTA, _TIMEDELTA.pack(value.days, value.seconds, value.microseconds))


def _pack_member(member: named.EnumMember) -> Ext:
    fields = [member.names, _pack(member.value), member.equals_value, member.unnamed_bits]
    return Ext(EXT_MEMBER, _encoder.encode(fields))


def _pack_enum(member: enum.Enum) -> Ext:
    """Pack an Enum member. Only a declared member with an immutable value always has the same encoding."""
    kind, name = type(member), member._name_
    if type(member._value_) in named.SCALARS and kind.__members__.get(name) is member:
        return _pack_declared_member(kind, name)
    return _pack_member(named.member_of(member))


@functools.lru_cache(maxsize=1024)
def _pack_declared_member(kind: Any, name: str) -> Ext:
    return _pack_member(named.member_of(kind.__members__[name]))


def _pack_record(record: named.Record) -> _Nested:
    # An attribute that cannot be stored, such as a datetime in a zone of pytz, is refused by comparison.py.
    attributes = {name: value for name, value in record.attributes.items() if try_to_encode(value) is not None}
    return _Nested(EXT_RECORD, [_pack_dict(record), record.at_default, record.is_tuple, _pack_dict(attributes)])


def try_to_encode(value: Any) -> bytes | None:
    try:
        return encode(value)
    except CannotEncode:
        return None


def _plain_timedelta(value: datetime.timedelta) -> datetime.timedelta:
    """Convert a subclass's instance to a plain timedelta. Raises CannotEncode if it has months or years.

    pendulum adds a duration's months by the calendar, but counts each as 30 days in the timedelta.
    """
    if getattr(value, "months", 0) or getattr(value, "years", 0):
        raise CannotEncode("", "has months or years, whose length varies; pass a datetime.timedelta or a date")
    return datetime.timedelta.__pos__(value)


def _pack_subclass(value: Any) -> Any:
    """Encode members and records with their names, and other subclasses (such as SafeString) as the underlying type."""
    if isinstance(value, enum.Enum):
        return _pack_enum(value)
    if named.is_record_class(type(value)):
        return _pack_record(named.record_of(value))
    if isinstance(value, getattr(sys.modules.get(_REST_EXCEPTIONS), "ErrorDetail", ())):
        return Ext(EXT_ERROR_DETAIL, encode([str.__str__(value), vars(value).get("code")]))
    if isinstance(value, Promise):  # such as the label of a choice
        value = str(value)
    if isinstance(value, str):
        return str.__str__(value)  # str() returns a SafeString unchanged
    for base, convert in _SUBCLASSED.items():
        if isinstance(value, base):
            return _PACKERS.get(base, _pack)(convert(value))
    kind = type(value)
    reason = f"is of type {kind.__module__}.{kind.__qualname__}, which cannot be replicated"
    if hasattr(value, "_meta") and hasattr(value, "pk"):
        reason += "; pass its primary key"
    else:
        reason += "; pass str, numbers, list, dict or a dataclass"
    raise CannotEncode("", reason)


_PLAIN: Final = frozenset({type(None), bool, float, str, bytes})
# How to convert an instance of a subclass, without the methods that it may override. A datetime is also a date.
_SUBCLASSED: Final[dict[type, Callable[[Any], Any]]] = {
    **{base: base for base in (int, float, bytes, list, tuple, dict, set, frozenset, Decimal)},
    datetime.datetime: lambda value: datetime.datetime.combine(value, datetime.datetime.timetz(value)),
    datetime.date: lambda value: datetime.date(value.year, value.month, value.day),
    datetime.time: lambda value: datetime.datetime.combine(_EPOCH, value).timetz(),
    datetime.timedelta: _plain_timedelta,
    uuid.UUID: lambda value: uuid.UUID(int=value.int),
}
_PACKERS: Final[dict[type, Any]] = {
    datetime.datetime: _pack_datetime,
    datetime.date: lambda value: Ext(EXT_DATE, value.isoformat().encode()),
    datetime.time: _pack_time,
    datetime.timedelta: _pack_timedelta,
    Decimal: lambda value: Ext(EXT_DECIMAL, str(value).encode()),
    uuid.UUID: lambda value: Ext(EXT_UUID, value.bytes),
    TypedResult: lambda typed: _Nested(EXT_TYPED_RESULT, [typed.function, _pack(typed.value)]),
    named.EnumMember: _pack_member,
    named.Record: _pack_record,
    set: _pack_set,
    frozenset: _pack_set,
    bytearray: bytes,
    memoryview: bytes,
}

# Decoding


def _decode(decoder: msgspec.msgpack.Decoder[Any], data: bytes | memoryview) -> Any:
    try:
        return decoder.decode(data)
    except UnicodeDecodeError as error:
        raise msgspec.DecodeError(f"text is not valid Unicode: {error}") from error
    except RecursionError as error:
        raise msgspec.DecodeError("values are nested too deeply") from error
    except TypeError as error:  # a list as a key
        raise msgspec.DecodeError(str(error)) from error


def _text(data: memoryview) -> str:
    return str(data, "ascii")


def _from_iso(kind: Any, data: memoryview) -> Any:
    text = _text(data)
    value = unfrozen(kind).fromisoformat(text.removesuffix("~"))
    return value.replace(fold=1) if text.endswith("~") else value


def _unpack_datetime(data: memoryview) -> datetime.datetime:
    return _EPOCH + datetime.timedelta(microseconds=_INT64.unpack(data)[0])


def _unpack_zoned(data: memoryview) -> datetime.datetime:
    """Decode a datetime together with its time zone.

    If this host lacks the zone, or has other rules for it, the datetime keeps the sender's offset instead.
    """
    iso, _, key = bytes(data).partition(b" ")
    with_offset: datetime.datetime = _from_iso(datetime.datetime, memoryview(iso))
    if key:
        with contextlib.suppress(ZoneInfoNotFoundError, OSError):
            zoned = with_offset.replace(tzinfo=ZoneInfo(key.decode()))
            if zoned.utcoffset() == with_offset.utcoffset():
                return zoned
    return with_offset


def _unpack_member(data: memoryview) -> named.EnumMember:
    names, *others = decode(data)
    return named.EnumMember(tuple(names), *others)


def _unpack_error_detail(data: memoryview) -> Any:
    text, code = named.plain(decode(data))
    try:
        return importlib.import_module(_REST_EXCEPTIONS).ErrorDetail(text, code)
    except ImportError:  # an old entry stays readable after the project has dropped REST framework
        return text


_UNPACKERS: Final[dict[int, Any]] = {
    EXT_DATETIME_UTC: _unpack_datetime,
    EXT_DATETIME_NAIVE: lambda data: _from_iso(datetime.datetime, data),
    EXT_DATE: lambda data: unfrozen(datetime.date).fromisoformat(_text(data)),
    EXT_TIME: lambda data: _from_iso(datetime.time, data),
    EXT_TIMEDELTA: lambda data: datetime.timedelta(*_TIMEDELTA.unpack(data)),
    EXT_DECIMAL: lambda data: Decimal(_text(data)),
    EXT_UUID: lambda data: uuid.UUID(bytes=bytes(data)),
    EXT_PAIRS: lambda data: dict(decode(data)),
    EXT_TUPLE: lambda data: tuple(decode(data)),
    EXT_DATETIME_ZONED: _unpack_zoned,
    EXT_SET: lambda data: set(decode(data)),
    EXT_FROZENSET: lambda data: frozenset(decode(data)),
    EXT_ERROR_DETAIL: _unpack_error_detail,
    EXT_MEMBER: _unpack_member,
    EXT_RECORD: lambda data: named.Record(*decode(data)),
    EXT_TYPED_RESULT: lambda data: TypedResult(*decode(data)),
}


def _unpack(code: int, data: memoryview) -> Any:
    unpacker = _UNPACKERS.get(code)
    if unpacker is None:
        raise msgspec.DecodeError(f"extension type {code} is unknown")
    try:
        return unpacker(data)
    except (ValueError, TypeError, ArithmeticError, struct.error) as error:
        raise msgspec.DecodeError(f"extension type {code} does not hold its value: {error}") from error


_encoder = msgspec.msgpack.Encoder(enc_hook=_encode_nested)
_decoder = msgspec.msgpack.Decoder(ext_hook=_unpack)
_command_decoder = msgspec.msgpack.Decoder(CommandBody, ext_hook=_unpack)
