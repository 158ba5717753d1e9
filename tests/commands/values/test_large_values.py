"""Large values are checked without repeating work, and the shortcuts refuse what the full comparison does."""

import dataclasses
import enum
from decimal import Decimal
from unittest import mock

import msgspec
import pytest

from raftlog.commands.values import codec, named
from raftlog.commands.values.codec import CannotEncode
from raftlog.commands.values.comparison import MAX_DEPTH, compare
from raftlog.commands.values.value_type import ValueType, encode_result


def spy(module, name):
    return mock.patch.object(module, name, wraps=getattr(module, name))


def test_a_class_and_a_member_are_inspected_once_and_fields_of_the_annotated_type_are_not_converted():
    Kind = enum.Enum("Kind", ["CHARGE"])
    Line = dataclasses.make_dataclass("Line", [("kind", Kind), ("price", Decimal), ("note", str | None)])
    lines = [Line(Kind.CHARGE, Decimal(number), None) for number in range(100)]
    with spy(dataclasses, "fields") as fields, spy(named, "member_of") as member_of:
        value_type = ValueType(list[Line])
        fields.reset_mock()
        with spy(msgspec, "convert") as convert:
            assert value_type.check(lines) == lines
    assert (fields.call_count, member_of.call_count, convert.call_count) == (0, 1, 0)


def test_a_typed_result_is_encoded_once():
    Point = dataclasses.make_dataclass("Point", [("x", int)])
    points = [Point(number) for number in range(100)]
    with spy(named, "record_of") as record_of:
        encoded = encode_result("shop.points", points)
    assert record_of.call_count == len(points)
    assert encoded == codec.encode(codec.TypedResult("shop.points", points))


def test_a_result_of_built_in_types_is_not_decoded_again():
    rows = [{"price": Decimal(number), "tags": ("a", {1})} for number in range(100)]
    with spy(codec, "decode") as decode:
        encoded = encode_result("shop.rows", rows)
    assert decode.call_count == 0
    assert codec.decode(encoded) == rows


def test_a_member_with_a_mutable_value_is_encoded_as_it_is_now():
    Sizes = enum.Enum("Sizes", {"SMALL": [1]})
    codec.encode(Sizes.SMALL)
    Sizes.SMALL.value.append(2)
    assert codec.decode(codec.encode(Sizes.SMALL)).value == [1, 2]


@pytest.mark.parametrize(("sent", "arrived"), [(0.5, Decimal("0.5")), (1, 2), ("a", b"a"), ([1], [1, 2])])
def test_a_difference_in_the_last_item_is_found_and_located(sent, arrived):
    with pytest.raises(CannotEncode) as caught:
        compare([{"a": 1}, {"a": 1, "b": sent}], [{"a": 1}, {"a": 1, "b": arrived}])
    assert caught.value.path == "[1]['b']"


@pytest.mark.parametrize("wrap", [lambda item: [item], lambda item: {"key": item}])
def test_a_scalar_counts_as_a_level(wrap):
    value = 1
    for _ in range(MAX_DEPTH):
        value = wrap(value)
    compare(value, value)
    with pytest.raises(CannotEncode, match="levels deep"):
        compare(wrap(value), wrap(value))
