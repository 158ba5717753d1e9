"""Serializes arguments and results as msgpack, with extension types for the types that msgpack lacks.

- Preserved: None, bool, int (-2**63 to 2**64-1), float, str, bytes, datetime, date, time, timedelta, Decimal, UUID.
  A datetime keeps its `ZoneInfo` or fixed offset.
- Containers: list and tuple, and set, frozenset and dict with items or keys of these types.
- Converted: an Enum member is decoded as its value, and a dataclass as a dict. values.py restores them by annotation.

Everything else is rejected. The functions are thread-safe.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import enum
import struct
import uuid
from decimal import Decimal
from hashlib import blake2b
from typing import Any, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec
from msgspec.msgpack import Ext

from raftlog.apply.transactions.write_set import Actor
from raftlog.apply.undecodable import DECODE_ERRORS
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

    def _message(self) -> str:
        return f"{self.path or 'the value'} {self.reason}"


@dataclasses.dataclass(frozen=True)
class TypedResult:
    """A result that only the return annotation of its command can restore, such as an Enum member."""

    command: str
    value: Any


def encode(value: Any) -> bytes:
    """Raises CannotEncode, naming the place in `value` and the type."""
    return _encode(_encoder, value)


def _encode(encoder: msgspec.msgpack.Encoder, value: Any) -> bytes:
    try:
        return encoder.encode(_pack(value))
    except RecursionError as error:
        raise CannotEncode("", "is nested too deeply, or contains itself; pass a flat value") from error
    except UnicodeEncodeError as error:
        raise CannotEncode("", f"contains text that is not valid Unicode: {error}; pass it as bytes") from error


def decode(data: bytes | memoryview) -> Any:
    """Raises msgspec.DecodeError if `data` was not produced by encode()."""
    return _decode(_decoder, data)


def digest(value: Any) -> bytes:
    """Return a 16-byte hash of `value`. Dicts are sorted by key, so equal values have equal hashes.

    Raises CannotEncode.
    """
    return blake2b(_encode(_sorting_encoder, value), digest_size=DIGEST_BYTES).digest()


class Keyed(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """An idempotency key, and a digest of the command and arguments that were proposed under it (idempotency.py)."""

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
        """Raises msgspec.ValidationError."""
        fields = self.context.get("actor")
        return None if fields is None else msgspec.convert(fields, Actor)


def encode_command(
    name: str,
    arguments: dict[str, Any],
    keyed: Keyed | None = None,
    context: dict[str, Any] | None = None,
    required: list[str] | None = None,
) -> bytes:
    """See CommandBody."""
    key = keyed and [keyed.scope, keyed.key, keyed.digest, keyed.namespace]
    return encode([name, arguments, key, context or {}, required or []])


def decode_command(body: bytes | memoryview) -> CommandBody:
    """Raises msgspec.DecodeError (ValidationError included)."""
    decoded: CommandBody = _decode(_command_decoder, body)
    return decoded


def name_of_command(body: bytes | memoryview) -> str:
    """Return the name in a call, even in one of a newer release, or "" if it has none."""
    try:
        return msgspec.msgpack.decode(body, type=_Named).name
    except DECODE_ERRORS:
        return ""


class _Named(msgspec.Struct, array_like=True):
    """In every release, a call begins with its name."""

    name: str


# Encoding


class _Nested:
    """An extension whose data is a list.

    The encoder in use encodes the list, so digest() also sorts the dicts inside.
    """

    def __init__(self, code: int, items: list[Any]) -> None:
        self.code = code
        self.items = items


def _new_encoder(**options: Any) -> msgspec.msgpack.Encoder:
    def encode_nested(nested: _Nested) -> Ext:
        return Ext(nested.code, encoder.encode(nested.items))

    encoder = msgspec.msgpack.Encoder(enc_hook=encode_nested, **options)
    return encoder


def _pack(value: Any) -> Any:
    kind = type(value)
    if kind in _PLAIN:
        return value
    if kind is int:
        return _pack_int(value)
    if kind is dict:
        return _pack_dict(value)
    if kind is list:
        return _pack_list(value)
    if kind is tuple:
        return _Nested(EXT_TUPLE, _pack_list(value))
    packer = _PACKERS.get(kind)
    return packer(value) if packer is not None else _pack_subclass(value)


def _pack_int(value: int) -> int:
    if MIN_INT <= value <= MAX_INT:
        return value
    raise CannotEncode("", f"is {_shown_int(value)}, beyond 64 bits; pass it as str or Decimal")


def _shown_int(value: int) -> str:
    return f"an int of {value.bit_length()} bits" if value.bit_length() > 256 else str(value)


def _pack_dict(value: dict[Any, Any]) -> dict[Any, Any] | _Nested:
    packed: list[tuple[Any, Any]] = []
    are_plain = True
    for key, item in value.items():
        try:
            packed_key = _pack(key)
            if isinstance(packed_key, _Nested | list | dict):
                raise CannotEncode("", f"is a {type(key).__name__} as a key; join its parts into one str")
            are_plain = are_plain and type(packed_key) is not Ext
            packed.append((packed_key, _pack(item)))
        except CannotEncode as error:
            raise CannotEncode(f"[{key!r}]{error.path}", error.reason) from None
    return dict(packed) if are_plain else _Nested(EXT_PAIRS, packed)


def _pack_list(value: list[Any] | tuple[Any, ...]) -> list[Any]:
    packed = []
    for position, item in enumerate(value):
        try:
            packed.append(_pack(item))
        except CannotEncode as error:
            raise CannotEncode(f"[{position}]{error.path}", error.reason) from None
    return packed


def _pack_set(value: set[Any] | frozenset[Any]) -> _Nested:
    """The items are sorted, so that equal sets have equal digests."""
    items = [_pack(item) for item in value]
    if any(isinstance(item, _Nested | list | dict) for item in items):
        raise CannotEncode("", "is a set of containers or dataclasses; pass a list")
    return _Nested(EXT_SET if isinstance(value, set) else EXT_FROZENSET, sorted(items, key=_encoder.encode))


def _pack_datetime(value: datetime.datetime) -> Ext:
    zone = value.tzinfo
    if zone is None:
        return Ext(EXT_DATETIME_NAIVE, _iso(value))
    if zone is datetime.UTC:
        return Ext(EXT_DATETIME_UTC, _INT64.pack((value - _EPOCH) // _MICROSECOND))
    if isinstance(zone, datetime.timezone):
        return Ext(EXT_DATETIME_ZONED, _iso(value))
    if isinstance(zone, ZoneInfo) and zone.key:
        return Ext(EXT_DATETIME_ZONED, b"%s %s" % (_iso(value), zone.key.encode()))
    raise CannotEncode("", f"has the time zone {zone!r}; convert it to a ZoneInfo or a datetime.timezone")


def _pack_time(value: datetime.time) -> Ext:
    if not isinstance(value.tzinfo, datetime.timezone | None):
        raise CannotEncode("", f"is a time in the zone {value.tzinfo}, which has no fixed offset; pass a datetime")
    return Ext(EXT_TIME, _iso(value))


def _iso(value: datetime.datetime | datetime.time) -> bytes:
    """ISO 8601, followed by "~" if `fold` is set (the second occurrence of a time when clocks go back)."""
    return (value.isoformat() + "~" * value.fold).encode()


def _pack_timedelta(value: datetime.timedelta) -> Ext:
    return Ext(EXT_TIMEDELTA, _TIMEDELTA.pack(value.days, value.seconds, value.microseconds))


def fields_of(value: Any) -> dict[str, Any] | None:
    """Return the fields of a dataclass or a msgspec.Struct by name, or None for any other value."""
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return None


def _pack_subclass(value: Any) -> Any:
    """Encode enum members, dataclasses and subclasses (such as SafeString) as the underlying type."""
    if isinstance(value, enum.Enum):
        return _pack(value.value)
    if (fields := fields_of(value)) is not None:
        return _pack_dict(fields)
    if isinstance(value, str):
        return str.__str__(value)  # str() returns a SafeString unchanged
    for base in _SUBCLASSED:
        if isinstance(value, base):
            return _pack(base(value))  # type: ignore[arg-type]
    kind = type(value)
    reason = f"is of type {kind.__module__}.{kind.__qualname__}, which cannot be replicated"
    if hasattr(value, "_meta") and hasattr(value, "pk"):
        reason += "; pass its primary key"
    else:
        reason += "; pass str, numbers, list, dict or a dataclass"
    raise CannotEncode("", reason)


_PLAIN: Final = frozenset({type(None), bool, float, str, bytes})
_SUBCLASSED: Final = (int, float, bytes, list, tuple, dict, set, frozenset)
_PACKERS: Final[dict[type, Any]] = {
    datetime.datetime: _pack_datetime,
    datetime.date: lambda value: Ext(EXT_DATE, value.isoformat().encode()),
    datetime.time: _pack_time,
    datetime.timedelta: _pack_timedelta,
    Decimal: lambda value: Ext(EXT_DECIMAL, str(value).encode()),
    uuid.UUID: lambda value: Ext(EXT_UUID, value.bytes),
    TypedResult: lambda typed: _Nested(EXT_TYPED_RESULT, [typed.command, _pack(typed.value)]),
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
    value = kind.fromisoformat(text.removesuffix("~"))
    return value.replace(fold=1) if text.endswith("~") else value


def _unpack_datetime(data: memoryview) -> datetime.datetime:
    return _EPOCH + datetime.timedelta(microseconds=_INT64.unpack(data)[0])


def _unpack_zoned(data: memoryview) -> datetime.datetime:
    """If this host lacks the zone, or has other rules for that zone, the moment keeps the sender's offset instead."""
    iso, _, key = bytes(data).partition(b" ")
    with_offset: datetime.datetime = _from_iso(datetime.datetime, memoryview(iso))
    if key:
        with contextlib.suppress(ZoneInfoNotFoundError, OSError):
            zoned = with_offset.replace(tzinfo=ZoneInfo(key.decode()))
            if zoned.utcoffset() == with_offset.utcoffset():
                return zoned
    return with_offset


_UNPACKERS: Final[dict[int, Any]] = {
    EXT_DATETIME_UTC: _unpack_datetime,
    EXT_DATETIME_NAIVE: lambda data: _from_iso(datetime.datetime, data),
    EXT_DATE: lambda data: datetime.date.fromisoformat(_text(data)),
    EXT_TIME: lambda data: _from_iso(datetime.time, data),
    EXT_TIMEDELTA: lambda data: datetime.timedelta(*_TIMEDELTA.unpack(data)),
    EXT_DECIMAL: lambda data: Decimal(_text(data)),
    EXT_UUID: lambda data: uuid.UUID(bytes=bytes(data)),
    EXT_PAIRS: lambda data: dict(decode(data)),
    EXT_TUPLE: lambda data: tuple(decode(data)),
    EXT_DATETIME_ZONED: _unpack_zoned,
    EXT_SET: lambda data: set(decode(data)),
    EXT_FROZENSET: lambda data: frozenset(decode(data)),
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


_encoder = _new_encoder()
_sorting_encoder = _new_encoder(order="deterministic")
_decoder = msgspec.msgpack.Decoder(ext_hook=_unpack)
_command_decoder = msgspec.msgpack.Decoder(CommandBody, ext_hook=_unpack)
