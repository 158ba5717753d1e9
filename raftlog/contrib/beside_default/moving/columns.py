"""Carries a column's values from one database to the other, in the form in which Django would have stored them there.

Between databases of one engine that is the stored value. Otherwise the column's type decides, and never the field's
own conversions, which may decrypt or unpickle a value and then not give the same bytes again.

read() turns a stored value into one that is the same for both engines, and write() does the reverse. Both raise
ValueError, with a phrase such as "has a NUL character", and neither gets a NULL.
"""

import datetime
import decimal
import ipaddress
import json
import math
import re
import uuid
from decimal import Decimal
from typing import Any, Final
from zoneinfo import ZoneInfo

from django.db.models import Field, GenericIPAddressField
from django.utils import timezone

_SQLITE_DIGITS: Final = decimal.Context(prec=15)  # as in Django's converter for SQLite
_MICROSECOND: Final = datetime.timedelta(microseconds=1)
_NUL_OR_SURROGATE: Final = re.compile("[\0\ud800-\udfff]")


class Column:
    """Passes on the value as the database has it. PostgreSQL reads every type back from its text."""

    def __init__(self, field: Field[Any, Any], postgresql_type: str = "") -> None:
        self.field = field
        self.sizes = [int(number) for number in re.findall(r"\d+", postgresql_type)]

    def select(self, connection: Any) -> str:
        """Return the SQL that reads this column unconverted. The driver would otherwise parse dates and JSON."""
        name = connection.ops.quote_name(self.field.column)
        return f"+{name}" if connection.vendor == "sqlite" else f"{name}::text"

    def read(self, stored: Any, connection: Any) -> Any:
        return stored

    def write(self, value: Any, connection: Any) -> Any:
        return value

    def comparable(self, value: Any) -> Any:
        """Return a result of read() in the form that a digest hashes."""
        return value


class Native(Column):
    """A type whose value PostgreSQL's driver gives faster, or more exactly, than its text."""

    def select(self, connection: Any) -> str:
        return super().select(connection).removesuffix("::text")


def _require(stored: Any, kind: type, name: str) -> Any:
    """Return the value, or raise ValueError if it has another type. SQLite stores any value in any column."""
    if not isinstance(stored, kind):
        raise ValueError(f"is not {name}")
    return stored


class Text(Column):
    def read(self, stored: Any, connection: Any) -> Any:
        return _require(stored, str, "a text")

    def write(self, value: str, connection: Any) -> str:
        if connection.vendor == "postgresql" and "\0" in value:
            raise ValueError("has a NUL character")
        if connection.vendor == "postgresql" and self.sizes and len(value) > self.sizes[0]:
            raise ValueError(f"has {len(value):,} characters, and the limit is {self.sizes[0]:,}")
        return value


class Integer(Native):
    bits = 32

    def read(self, stored: Any, connection: Any) -> Any:
        return _require(stored, int, "a whole number")

    def write(self, value: int, connection: Any) -> int:
        if connection.vendor == "postgresql" and not -(2 ** (self.bits - 1)) <= value < 2 ** (self.bits - 1):
            raise ValueError(f"does not fit in {self.bits} bits")
        return value


class SmallInteger(Integer):
    bits = 16


class BigInteger(Integer):
    bits = 64


class Boolean(Native):
    def read(self, stored: Any, connection: Any) -> bool:
        if stored not in (0, 1):
            raise ValueError("is neither true nor false")
        return bool(stored)


class Float(Native):
    def read(self, stored: Any, connection: Any) -> Any:
        return _require(stored, float, "a number") + 0.0  # SQLite has no negative zero

    def write(self, value: float, connection: Any) -> float:
        if connection.vendor == "sqlite" and math.isnan(value):
            raise ValueError("is NaN, which SQLite would store as NULL")
        return value


class Numeric(Native):
    def read(self, stored: Any, connection: Any) -> Decimal:
        if connection.vendor == "postgresql":
            return Decimal(stored)
        if isinstance(stored, str | bytes):
            raise ValueError("is not a number")
        exact = _SQLITE_DIGITS.create_decimal_from_float(stored) if isinstance(stored, float) else Decimal(stored)
        if not self.sizes:  # the field has no max_digits
            return exact.normalize()
        digits, places = self.sizes
        try:
            return exact.quantize(Decimal(1).scaleb(-places), context=decimal.Context(prec=digits)) + 0
        except decimal.InvalidOperation:
            raise ValueError(f"has more than {digits} digits") from None

    def write(self, value: Decimal, connection: Any) -> Any:
        if connection.vendor == "postgresql":
            return value
        if not value.is_finite() or _SQLITE_DIGITS.create_decimal_from_float(float(value)) != value:
            raise ValueError("has more than the 15 digits that SQLite keeps")
        return str(value)

    def comparable(self, value: Decimal) -> Any:
        return str(value.as_integer_ratio()) if value.is_finite() else str(value)


def _parse(kind: Any, stored: Any, name: str) -> Any:
    try:
        return kind.fromisoformat(stored)
    except ValueError, TypeError:
        raise ValueError(f"is not {name} that Python can represent") from None


class DateTime(Column):
    """A date and time. Without USE_TZ, `connection.timezone` is None and the values are local times."""

    def read(self, stored: Any, connection: Any) -> datetime.datetime:
        value: datetime.datetime = _parse(datetime.datetime, stored, "a date and time")
        if connection.timezone is None:
            return value.replace(tzinfo=None)
        aware = value if timezone.is_aware(value) else timezone.make_aware(value, connection.timezone)
        return aware.astimezone(datetime.UTC)

    def write(self, value: datetime.datetime, connection: Any) -> Any:
        stored = connection.ops.adapt_datetimefield_value(value)
        if connection.vendor == "sqlite" and self.read(stored, connection) != value:
            raise ValueError(f"is ambiguous in the time zone {connection.timezone_name}")
        if connection.vendor == "postgresql" and timezone.is_naive(value) and _is_skipped(value, connection):
            raise ValueError(f"does not exist in the time zone {connection.timezone_name}")
        return stored


def _is_skipped(local: datetime.datetime, connection: Any) -> bool:
    """Return whether the clocks were put forward over this time, which PostgreSQL would store as a later one."""
    zone = ZoneInfo(connection.timezone_name or "UTC")
    return local.replace(tzinfo=zone, fold=0).timestamp() > local.replace(tzinfo=zone, fold=1).timestamp()


class Date(Column):
    def read(self, stored: Any, connection: Any) -> Any:
        return _parse(datetime.date, stored, "a date")

    def write(self, value: datetime.date, connection: Any) -> Any:
        return connection.ops.adapt_datefield_value(value)


class Time(Column):
    def read(self, stored: Any, connection: Any) -> Any:
        return _parse(datetime.time, stored, "a time")

    def write(self, value: datetime.time, connection: Any) -> Any:
        return connection.ops.adapt_timefield_value(value)


class Duration(Native):
    def read(self, stored: Any, connection: Any) -> Any:
        return stored // _MICROSECOND if connection.vendor == "postgresql" else _require(stored, int, "a duration")

    def write(self, value: int, connection: Any) -> Any:
        if not -(2**63) <= value < 2**63:
            raise ValueError("is longer than the 292,000 years that SQLite can store")
        return value * _MICROSECOND if connection.vendor == "postgresql" else value


class UUID(Column):
    def read(self, stored: Any, connection: Any) -> str:
        try:
            return uuid.UUID(str(stored)).hex
        except ValueError:
            raise ValueError("is not a UUID") from None


class Binary(Native):
    def read(self, stored: Any, connection: Any) -> bytes:
        return bytes(_require(stored, bytes | memoryview, "bytes"))  # type: ignore[arg-type]


class Address(Column):
    """An IP address, in Django's form. The engines abbreviate IPv6 differently, and SQLite compares the text."""

    _normalize = staticmethod(GenericIPAddressField().get_prep_value)

    def select(self, connection: Any) -> str:
        """Return the SQL that reads the address without the netmask that a cast to text would add."""
        name = connection.ops.quote_name(self.field.column)
        return f"abbrev({name})" if connection.vendor == "postgresql" else super().select(connection)

    def read(self, stored: Any, connection: Any) -> Any:
        try:
            ipaddress.ip_interface(_require(stored, str, "a text"))
        except ValueError:
            raise ValueError("is not an IP address") from None
        return self._normalize(stored)


class JSON(Column):
    """A JSON document. It stays text, because JSONField reads both JSON's null and SQL's NULL as None."""

    def read(self, stored: Any, connection: Any) -> str:
        return str(stored)

    def write(self, value: str, connection: Any) -> str:
        if connection.vendor == "sqlite":  # whose lookups compare the text that Django writes
            return json.dumps(json.loads(value, parse_float=_exact_float), cls=getattr(self.field, "encoder", None))
        if "\\u" in value and _NUL_OR_SURROGATE.search("".join(_strings_in(json.loads(value)))):
            raise ValueError("has a NUL character or half of a surrogate pair")
        return value

    def comparable(self, value: str) -> Any:
        """Return the parsed document, because PostgreSQL rewrites its spaces, its numbers and the order of its keys."""
        return [json.loads(value, parse_float=_as_fraction, parse_int=_as_fraction)]


def _exact_float(number: str) -> float:
    if Decimal(repr(value := float(number))) != Decimal(number):
        raise ValueError("has a number with more digits than Django writes on SQLite")
    return value


def _as_fraction(number: str) -> list[str]:
    """Return the number's exact ratio, in a list that keeps it apart from a string."""
    return [str(Decimal(number).as_integer_ratio())]


def _strings_in(value: Any) -> list[str]:
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, list):
        return [text for item in value for text in _strings_in(item)]
    return [value] if isinstance(value, str) else []


# PostgreSQL's type, without its sizes -> the class, and a pattern for the type that Django pairs with it on SQLite.
_PAIRS: Final[dict[str, tuple[type[Column], str]]] = {
    "text": (Text, "text|(var)?char"),
    "varchar": (Text, "text|(var)?char"),
    "smallint": (SmallInteger, "(small|big)?int"),
    "integer": (Integer, "(small|big)?int"),
    "bigint": (BigInteger, "(small|big)?int"),
    "boolean": (Boolean, "bool"),
    "double precision": (Float, "real"),
    "numeric": (Numeric, "decimal"),
    "timestamp with time zone": (DateTime, "datetime"),
    "date": (Date, "date$"),
    "time": (Time, "time$"),
    "interval": (Duration, "bigint"),
    "uuid": (UUID, r"char\(32\)"),
    "bytea": (Binary, "blob"),
    "inet": (Address, r"char\((15|39)\)"),
    "jsonb": (JSON, "text"),
}


def column_for(field: Field[Any, Any], source: Any, target: Any) -> Column | None:
    """Return the Column that carries this field between two databases, or None if raftlog cannot convert its type."""
    types = {connection.vendor: str(field.db_type(connection)).lower() for connection in (source, target)}
    if source.vendor == target.vendor:
        is_time = types[source.vendor] in ("datetime", "timestamp with time zone")
        return DateTime(field) if is_time and source.timezone_name != target.timezone_name else Column(field)
    name = types["postgresql"].partition("(")[0]
    if name not in _PAIRS or types["postgresql"].endswith("]") or not re.match(_PAIRS[name][1], types["sqlite"]):
        return None
    return _PAIRS[name][0](field, types["postgresql"])
