"""A declared exception reaches its caller with its attributes, and any other with its traceback."""

import enum
import json
import threading
import traceback
from collections import namedtuple
from dataclasses import dataclass, make_dataclass
from decimal import Decimal

import pytest
from django.core.exceptions import ValidationError
from django.db import IntegrityError
from django.db.models import ProtectedError
from django.utils.translation import gettext_lazy, ngettext_lazy
from rest_framework import exceptions as rest_exceptions

from raftlog.commands import failures
from raftlog.commands.decorator import Command
from raftlog.commands.registry import registry
from raftlog.commands.values import codec
from raftlog.commands.values.exception_state import MAX_STATE_BYTES, rebuild
from raftlog.exceptions import CommandFailed
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item


class Reason(enum.Enum):
    NO_FUNDS = 51


@dataclass(frozen=True)
class Limit:
    amount: Decimal


class Declined(Exception):
    """Its parameters are not its `args`."""

    def __init__(self, reason, *, limit=None):
        super().__init__("declined")
        self.reason, self.limit = reason, limit

    def __str__(self):
        return f"declined for {self.reason}"


class Slotted(Exception):
    __slots__ = ("left",)

    def __init__(self, left):
        self.left = left


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError("a bug in the project")


def at_caller(error, declared=None):
    return failures.decode_failure(failures.encode_failure(error, failures.declare([declared or type(error)], "test")))


@pytest.mark.parametrize(
    ("error", "declared", "attributes"),
    [
        (Declined(Reason.NO_FUNDS, limit=[Limit(Decimal("9.50"))]), Declined, ["reason", "limit"]),
        (Declined({("a", 1): {2, 3}}), Declined, ["reason"]),
        (Slotted(3), Slotted, ["left"]),
        (KeyError("colour"), KeyError, []),
        (FileNotFoundError(2, "No such file", "a.txt"), OSError, ["errno", "strerror", "filename"]),
        (UnicodeDecodeError("ascii", b"\xff", 0, 1, "out of range"), ValueError, ["object", "reason"]),
        (json.JSONDecodeError("Expecting value", "[1,", 3), ValueError, ["pos", "lineno"]),
        (Item.DoesNotExist("no item"), Item.DoesNotExist, []),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_declared_exception_keeps_its_class_message_and_attributes(error, declared, attributes):
    arrived = at_caller(error, declared)
    assert (type(arrived), str(arrived), arrived.args) == (type(error), str(error), error.args)
    assert [getattr(arrived, name) for name in attributes] == [getattr(error, name) for name in attributes]


def test_a_validation_error_keeps_its_messages_codes_and_parameters():
    plural = ngettext_lazy("%(limit)d item, 100%%", "%(limit)d items, 100%%", "limit")
    error = ValidationError(
        {
            "stock": [ValidationError(plural, "max", {"limit": 2, "lock": threading.Lock()}), "5% is too little"],
            "name": ValidationError(gettext_lazy("This field is required."), "required"),
        }
    )
    arrived = at_caller(error)
    assert arrived.message_dict == error.message_dict
    assert [(each.code, each.params) for each in arrived.error_dict["stock"]] == [("max", {"limit": 2}), (None, None)]
    assert at_caller(ValidationError("wrong", "invalid")) == ValidationError("wrong", "invalid")
    assert at_caller(ValidationError(["one", "two"])).messages == ["one", "two"]


def test_a_validation_error_that_quotes_a_large_input_keeps_its_fields_and_codes():
    error = ValidationError({"name": ValidationError("%(value)s is taken", "taken", {"value": "x" * MAX_STATE_BYTES})})
    arrived = at_caller(error)
    assert (arrived.message_dict["name"][0][:3], arrived.error_dict["name"][0].code) == ("xxx", "taken")


def test_a_declared_exception_group_keeps_its_message_and_describes_its_members():
    arrived = at_caller(ExceptionGroup("two failed", [KeyError("a"), OSError("b")]))
    assert (type(arrived), arrived.message) == (ExceptionGroup, "two failed")
    assert [str(each) for each in arrived.exceptions] == ["KeyError: 'a'", "OSError: b"]


def test_a_protected_error_keeps_its_objects():
    (item,) = at_caller(ProtectedError("in use", {Item(id=7, name="nail", stock=3)})).protected_objects
    assert (type(item), item.pk, item.name, item.stock) == (Item, 7, "nail", 3)


@pytest.mark.parametrize("limit", [threading.Lock(), "x" * MAX_STATE_BYTES], ids=["unsupported", "too large"])
def test_an_attribute_that_cannot_be_replicated_is_left_out(limit):
    arrived = at_caller(Declined(Reason.NO_FUNDS, limit=limit))
    assert vars(arrived) == {"reason": Reason.NO_FUNDS}


def test_arguments_that_cannot_be_replicated_become_the_message():
    assert at_caller(ValueError(1j)).args == ("1j",)


def test_a_stored_class_must_be_a_subclass_of_the_declared_one():
    arrived = rebuild(Declined, codec.encode(["builtins:dict", [], {}]), "the text")
    assert (type(arrived), arrived.args) == (Declined, ("the text",))


def test_an_exception_that_cannot_be_printed_is_a_result_too():
    assert "Unprintable: <exception str() failed>" in str(
        failures.decode_failure(failures.encode_failure(Unprintable()))
    )


def look_up_discount(code):
    return {}[code]


@pytest.fixture
def price(node):
    def price(code: str) -> int:
        return look_up_discount(code)

    registry.add(made := Command(price, name="failures.price"))
    yield made
    registry.remove(made)


def test_an_undeclared_exception_shows_its_traceback_to_the_caller_and_in_the_log(node, price, caplog):
    with pytest.raises(CommandFailed, match=r"^KeyError: 'secret code'$") as raised:
        price.propose("secret code")
    assert "in look_up_discount" in "".join(traceback.format_exception(raised.value))
    assert raised.value.traceback.splitlines()[1].endswith("in price"), "it begins at the function"
    node.settle()
    (record,) = [record for record in caplog.records if record.levelname == "ERROR"]
    assert "in look_up_discount" in caplog.text
    assert "secret code" not in caplog.text
    _, error, frames = record.exc_info  # for error trackers
    assert type(error) is KeyError
    assert [frame.name for frame in traceback.extract_tb(frames)] == ["price", "look_up_discount"]


def test_expected_failures_are_not_logged(nails, caplog):
    with pytest.raises(commands.OutOfStock):
        commands.take.propose(name="nail", quantity=1000)
    with pytest.raises(IntegrityError) as raised:
        commands.add_item.propose(name="nail")
    assert "in add_item" in str(raised.value.__cause__)
    nails.settle()
    assert caplog.records == []


def test_rest_frameworks_errors_keep_their_codes():
    for error in (rest_exceptions.ValidationError({"seat": ["Taken."]}, code="taken"), rest_exceptions.Throttled(5)):
        assert at_caller(error).get_full_details() == error.get_full_details()


def test_another_release_gets_attributes_by_their_names_or_not_at_all(monkeypatch):
    def define(kind):
        kind.__module__ = __name__
        monkeypatch.setitem(globals(), kind.__name__, kind)
        return kind

    error = Declined(Reason.NO_FUNDS, limit=Limit(Decimal(5)))
    error.price = define(namedtuple("Price", "net discount note", defaults=[""]))(100, 30)
    error.row = namedtuple("Row", "id")(7)
    stored = failures.encode_failure(error, failures.declare([Declined], "test"))
    define(enum.Enum("Reason", {"STOLEN": 51, "NO_FUNDS": 52}))
    define(namedtuple("Price", "net tax discount", defaults=[0, 0]))
    define(make_dataclass("Limit", [("cents", int, 0)]))
    arrived = failures.decode_failure(stored)
    assert vars(arrived) == {"reason": Reason.NO_FUNDS, "price": (100, 0, 30), "row": (7,)}
