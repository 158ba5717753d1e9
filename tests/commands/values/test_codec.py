"""Arguments and results come back unchanged."""

import datetime
import enum
import uuid
from decimal import Decimal
from zoneinfo import ZoneInfo

import msgspec
import pytest
from django.utils.safestring import mark_safe
from hypothesis import given, settings
from hypothesis import strategies as st

from raftlog.commands.values import codec, named
from raftlog.commands.values.codec import CannotEncode
from tests.apply.warehouse.models import Item

UTC = datetime.UTC
scalars = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(codec.MIN_INT, codec.MAX_INT),
    st.floats(allow_nan=False),
    st.text(),
    st.binary(),
    st.datetimes(),
    st.datetimes(timezones=st.just(UTC)).map(lambda value: value.replace(fold=0)),
    st.datetimes(
        timezones=st.sampled_from([ZoneInfo("Europe/Berlin"), datetime.timezone(datetime.timedelta(hours=2))])
    ),
    st.dates(),
    st.times(),
    st.timedeltas(),
    st.decimals(allow_nan=False),
    st.uuids(),
)
keys = st.one_of(st.text(), st.integers(codec.MIN_INT, codec.MAX_INT), st.binary(), st.uuids(), st.dates())
values = st.recursive(
    scalars,
    lambda inner: st.lists(inner, max_size=4) | st.tuples(inner, inner) | st.dictionaries(keys, inner, max_size=4),
    max_leaves=12,
)


@settings(max_examples=60, deadline=None)
@given(values)
def test_what_is_encoded_comes_back_with_its_type(value):
    decoded = codec.decode(codec.encode(value))
    assert decoded == value
    assert repr(decoded) == repr(value)


@settings(max_examples=60, deadline=None)
@given(st.text(), st.dictionaries(st.text(), values, max_size=4))
def test_a_command_comes_back(name, arguments):
    body = codec.encode_command(name, arguments)
    assert codec.decode_command(body) == codec.CommandBody(name, arguments)


@settings(max_examples=60, deadline=None)
@given(st.binary(max_size=64))
def test_garbage_is_refused_with_a_decode_error_or_is_a_value(data):
    for decode in (codec.decode, codec.decode_command):
        try:
            decode(data)
        except msgspec.DecodeError:
            continue


class Colour(enum.Enum):
    RED = "red"


class Text(str):
    __slots__ = ()


@pytest.mark.parametrize(
    ("value", "comes_back"),
    [
        (Colour.RED, named.EnumMember(("RED",), "red", equals_value=False)),
        (Text("safe"), "safe"),
        (mark_safe("safe"), "safe"),
        (bytearray(b"x"), b"x"),
        (datetime.datetime(1901, 1, 1, tzinfo=UTC), datetime.datetime(1901, 1, 1, tzinfo=UTC)),
        ({uuid.UUID(int=1): Decimal("1.50")}, {uuid.UUID(int=1): Decimal("1.50")}),
    ],
    ids=repr,
)
def test_these_types_come_back_as_another_type_with_the_same_value(value, comes_back):
    assert repr(codec.decode(codec.encode(value))) == repr(comes_back)


@pytest.mark.parametrize("zone", [b"Europe/Nowhere_", b"America/Chicago"], ids=["unknown", "other rules"])
def test_a_host_with_other_time_zone_data_gets_the_same_moment(zone):
    sent = datetime.datetime(2024, 7, 1, 12, tzinfo=ZoneInfo("Europe/Brussels"))
    arrived = codec.decode(codec.encode(sent).replace(b"Europe/Brussels", zone))
    assert (arrived, arrived.isoformat()) == (sent, sent.isoformat())


def test_a_digest_ignores_the_order_of_a_dict_inside_a_tuple():
    assert codec.digest(({"a": 1, "b": 2},)) == codec.digest(({"b": 2, "a": 1},))


def test_nan_comes_back_as_nan():
    assert str(codec.decode(codec.encode(float("nan")))) == "nan"
    assert str(codec.decode(codec.encode(Decimal("NaN")))) == "NaN"


nested: list = []
nested.append(nested)


@pytest.mark.parametrize(
    ("value", "says"),
    [
        (2**64, r"^the value is 18446744073709551616, beyond 64 bits; pass it as str or Decimal"),
        (-(2**63) - 1, "beyond 64 bits"),
        (10**400, "an int of 1329 bits"),
        ([1, {"a": 1j}], r"^\[1\]\['a'\] is of type builtins.complex.*pass str"),
        ({"a": [range(3)]}, r"^\['a'\]\[0\] is of type builtins.range, which cannot be replicated"),
        (Item(id=1), "models.Item, which cannot be replicated; pass its primary key"),
        (1j, "builtins.complex"),
        (datetime.time(9, tzinfo=ZoneInfo("Europe/Berlin")), "has no fixed offset"),
        ({(1, 2): 3}, "is a tuple as a key"),
        (nested, "nested too deeply, or contains itself"),
        ("\ud800", "not valid Unicode"),
    ],
    ids=str,
)
def test_a_refused_value_is_named_with_its_place_and_a_way_out(value, says):
    with pytest.raises(CannotEncode, match=says):
        codec.encode(value)
