"""A stored call keeps its meaning in another release, or does not run (rule: stored values)."""

import enum
import itertools
from collections import namedtuple
from dataclasses import field, make_dataclass
from decimal import Decimal
from typing import Any

import msgspec
import pytest
from django.db import connection
from hypothesis import given, settings
from hypothesis import strategies as st

from raftlog.checks.commands import check_annotations, check_waiting_calls
from raftlog.commands.decorator import Command
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.scheduling import schedule_table
from raftlog.commands.values import codec
from raftlog.commands.values.named import Mismatch
from raftlog.models import ScheduledCall
from raftlog.operations.inspection.entries import ALL_VALUES, describe
from tests.apply.log import batch

Price = namedtuple("Price", "net discount")
Kind = enum.Enum("Kind", "CHARGE REFUND")


def taking(annotation):
    def charge(value: annotation) -> annotation:
        return value

    return charge


def stored_call(annotation, value):
    body = Command(taking(annotation), name="charge").encode({"value": value}, 1 << 20, IdempotencyName("", "k"))
    return codec.decode_command(body)


def received(old, value, new):
    """Return the argument that the worker makes of a stored call, after its annotation has changed."""
    return Command(taking(new), name="charge").arguments.receive(stored_call(old, value).arguments)["value"]


def record_class(style, defaults):
    """`defaults` has None for a required field."""
    names = sorted(defaults, key=lambda name: defaults[name] is not None)
    if style is namedtuple:
        return namedtuple("Value", names, defaults=[each for each in defaults.values() if each is not None])
    return style("Value", [(name, int) if defaults[name] is None else (name, int, defaults[name]) for name in names])


styles = st.sampled_from([namedtuple, make_dataclass, msgspec.defstruct])
fields = st.dictionaries(st.sampled_from("abc"), st.sampled_from([0, 1, None]), min_size=1)
members = st.lists(st.sampled_from("ABCD"), min_size=1, unique=True)
# For each place of a value: its annotation, the argument, and how to find the value in the argument.
places = st.sampled_from(
    [
        (lambda kind: kind, lambda value: value, lambda argument: argument),
        (lambda kind: list[kind | None], lambda value: [value], lambda argument: argument[0]),
        (lambda kind: dict[str, tuple[kind]], lambda value: {"k": (value,)}, lambda argument: argument["k"][0]),
    ]
)


def received_in(place, value, new):
    annotate, wrap, find = place
    return find(received(annotate(type(value)), wrap(value), annotate(new)))


@settings(max_examples=200, deadline=None)
@given(st.data(), fields, fields, places)
def test_a_function_gets_fields_under_their_original_names_or_does_not_run(data, old, new, place):
    values = {name: data.draw(st.integers(0, 2)) for name in old}
    sent, new_class = record_class(data.draw(styles), old)(**values), record_class(data.draw(styles), new)
    expected = {name: values.get(name, default) for name, default in new.items()}
    if None in expected.values() or any(values[name] != old[name] for name in old.keys() - new.keys()):
        with pytest.raises(Mismatch):
            received_in(place, sent, new_class)
    else:
        assert repr(received_in(place, sent, new_class)) == repr(new_class(**expected))


@settings(max_examples=100, deadline=None)
@given(st.data(), members, members, places)
def test_a_function_gets_members_under_their_original_names_or_does_not_run(data, old, new, place):
    base = data.draw(st.sampled_from([enum.Enum, enum.IntEnum, enum.Flag, enum.IntFlag]))
    names = data.draw(st.sets(st.sampled_from(old), min_size=1, max_size=3 if issubclass(base, enum.Flag) else 1))
    old_class, new_class = base("Value", old), base("Value", new)

    def member(kind):
        return kind(sum(kind[name].value for name in names))

    if names <= set(new):
        assert received_in(place, member(old_class), new_class) is member(new_class)
    else:
        with pytest.raises(Mismatch):
            received_in(place, member(old_class), new_class)


@pytest.mark.parametrize(
    ("value", "new"),
    [
        ((100, 30), Price),
        (Price(100, 30), tuple[int, int]),
        (Price(100, 30), Any),
        (2, Kind),
        (Kind.REFUND, int),
        (Kind.REFUND, Any),
        (enum.IntFlag("Access", "READ")(2), enum.IntFlag("Access", "READ WRITE")),
        ([1, 1], set[int]),
        (0.1, Decimal),
        (2**53 + 1, float),
    ],
)
def test_an_annotation_that_would_reinterpret_a_value_is_a_mismatch(value, new):
    with pytest.raises(Mismatch):
        received(type(value), value, new)


def test_text_can_become_a_choice_and_back():
    status = enum.StrEnum("Status", "NEW")
    assert received(str, "new", status) is status.NEW
    assert repr(received(status, status.NEW, str)) == "'new'"


def test_a_field_with_a_constant_factory_can_be_added_without_changing_the_request():
    options, old = make_dataclass("Options", [("is_gift", bool, False)]), make_dataclass("Order", [("item", int)])
    for annotation, factory in ((list, list), (list, lambda: ["web"]), (options, options)):
        new = make_dataclass("Order", [("item", int), ("added", annotation, field(default_factory=factory))])
        assert (received(new, new(3), old), received(old, old(3), new)) == (old(3), new(3))
        assert stored_call(old, old(3)).keyed == stored_call(new, new(3)).keyed


def test_a_factory_that_may_have_an_effect_is_not_called():
    numbers = itertools.count()
    order = make_dataclass("Order", [("number", int, field(default_factory=lambda: next(numbers)))])
    assert (received(order, order(), order).number, next(numbers)) == (0, 1)


def test_the_check_names_the_waiting_calls_that_the_worker_then_does_not_run(leader, declare, monkeypatch):
    monkeypatch.setattr("raftlog.checks.commands.PAGE_ROWS", 2)
    assert check_waiting_calls(databases=["default"]) == []
    with connection.schema_editor() as editor:
        editor.create_model(ScheduledCall)
    for name in ("extended", "reduced", "removed", "removed"):
        Command(taking(Price), name=name).schedule(Price(100, 30))
    ScheduledCall.objects.update(run_after=0)
    ran, extended = [], namedtuple("Price", "net tax discount", defaults=[0, 0])

    def charge(value: extended):
        ran.append(value)

    def charge_net(value: namedtuple("Price", "net")):
        ran.append(value)

    declare(charge, name="extended")
    declare(charge_net, name="reduced")
    reduced, removed = check_waiting_calls(databases=["default"])
    assert reduced.id == "raftlog.W021"
    assert reduced.msg.endswith("the command has an annotation for 'value' that lacks the field 'discount'.")
    assert "2 waiting calls of 'removed', because it has no such command" in removed.msg

    leader.worker.add([call.payload for call in schedule_table.due_calls("default", leader.log_time, 100)])
    leader.settle()
    assert ran == [extended(net=100, discount=30)]


def test_the_check_names_an_undefined_name(declare):
    declare(taking("Money"))
    assert [each.id for each in check_annotations() if "name 'Money' is not defined" in each.msg] == [
        "raftlog.E029"
    ] * 2


def test_the_log_shows_plain_values(node, declare):
    declare(taking(tuple[Kind, Price])).propose((Kind.REFUND, Price(100, 30)))
    (shown,) = describe(batch(node.worker.entries[-1:], 7), lambda table, digest: None, ALL_VALUES)
    assert list(shown["arguments"]["value"]) == list(shown["result"]) == [2, {"net": 100, "discount": 30}]
