"""An oversized value is refused before it is copied, and no other value is."""

import enum
import tracemalloc
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.commands.decorator import command
from raftlog.commands.values import codec
from raftlog.commands.values.size import least_size
from raftlog.exceptions import InvalidArguments, PayloadTooLarge

LIMIT = 1 << 20
TEXT = "x" * 100_000


@dataclass
class Page:
    content: Any


class Pair(NamedTuple):
    left: Any
    right: Any


class Template(enum.Enum):
    LONG = TEXT


@command
def store_anything(value: Any) -> Any:
    return value


def doubled(make, times=40):
    value = None
    for _ in range(times):
        value = make(value)
    return value


SHARED = {
    "text": lambda: [TEXT] * 1000,
    "bytes": lambda: (TEXT.encode(),) * 1000,
    "keys": lambda: [{TEXT: None}] * 1000,
    "sets": lambda: [{TEXT}] * 1000,
    "decimals": lambda: [Decimal("9" * 100_000)] * 1000,
    "members": lambda: [Template.LONG] * 1000,
    "numbers": lambda: [[0] * 10_000] * 10_000,
    "dataclasses": lambda: [Page(TEXT)] * 1000,
    "nested lists": lambda: doubled(lambda value: [value, value]),
    "nested dicts": lambda: doubled(lambda value: {1: value, 2: value}),
    "nested named tuples": lambda: doubled(lambda value: Pair(value, value)),
}


@pytest.mark.parametrize("kind", SHARED)
def test_a_value_with_shared_parts_is_refused_without_being_expanded(kind):
    value = SHARED[kind]()
    tracemalloc.start()
    try:
        with pytest.raises(PayloadTooLarge, match=rf"at least \d+ bytes, the limit is {LIMIT}; split it"):
            store_anything.encode({"value": value}, LIMIT)
        with pytest.raises(ValueError, match=r"returned at least \d+ bytes, the limit is"):
            store_anything.encode_result(value)
        assert tracemalloc.get_traced_memory()[1] < LIMIT
    finally:
        tracemalloc.stop()


def test_a_value_that_contains_itself_is_refused_for_that_reason():
    value = []
    value += [value, value]
    with pytest.raises(InvalidArguments, match="contains itself"):
        store_anything.encode({"value": value}, LIMIT)


SCALARS = st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.text() | st.binary() | st.dates()


def containers(items):
    return st.lists(items) | st.tuples(items) | st.dictionaries(SCALARS, items) | st.builds(Page, items)


@given(st.recursive(SCALARS | st.decimals() | st.frozensets(SCALARS), containers))
def test_a_value_that_fits_exactly_is_not_refused(value):
    assert least_size(value, LIMIT) <= len(codec.encode(value))
