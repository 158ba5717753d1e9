"""Arguments and results arrive as they were sent, or are refused before anything changes."""

from __future__ import annotations  # noqa: TID253  (as in many projects)

import datetime
import enum
import importlib
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest
from django.db import models
from django.http import QueryDict
from django.utils.translation import gettext_lazy
from rest_framework.exceptions import ErrorDetail

import raftlog
from raftlog import command
from raftlog.commands.decorator import Command
from raftlog.commands.registry import registry
from raftlog.commands.results import decode_result
from raftlog.commands.values import codec
from raftlog.commands.values.comparison import MAX_DEPTH
from raftlog.commands.values.named import EnumMember, Mismatch, member_of
from raftlog.exceptions import CommandFailed, InvalidArguments
from tests.apply.warehouse.models import Item


class Kind(enum.Enum):
    CHARGE = 1
    REFUND = 2


class Status(models.TextChoices):
    PAID = "paid"


@dataclass(frozen=True)
class Line:
    kind: Kind
    amount: Decimal
    parts: list[Line] = field(default_factory=list)


@dataclass(frozen=True)
class GiftLine(Line):
    message: str = ""


@dataclass
class Doubled:
    amount: int

    def __post_init__(self):
        self.amount *= 2


@dataclass
class Offer:
    IS_OPEN = True
    name: str

    def __post_init__(self):
        if not self.IS_OPEN:
            raise ValueError("the offer has ended")


@dataclass
class WithItem:
    item: Item


class Point(NamedTuple):
    x: int
    y: int


class Address(TypedDict):
    street: str
    city: str
    kind: NotRequired[Kind]


class Vat(Decimal, models.Choices):
    FULL = "0.19", gettext_lazy("full")


class Term(datetime.date, models.Choices):
    SPRING = 2027, 4, 1, "spring"


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Invoice(msgspec.Struct):
    vat: Vat
    terms: list[Term] = []


@dataclass(slots=True)
class Page[T]:
    items: list[T]


@dataclass
class KindPage(Page[Kind]):
    pass


@dataclass
class Basket:
    owner: int

    def __post_init__(self):
        self.prices = []

    @cached_property
    def label(self):
        return f"of {self.owner}"


LINE = Line(Kind.REFUND, Decimal("1.50"), [Line(Kind.CHARGE, Decimal(2))])
SECOND_HALF_PAST_TWO = datetime.datetime(2024, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))


def echo_of(annotation):
    """A command that takes and returns a value with this annotation, and the list of what it has received."""
    received = []

    def echo(value):
        received.append(value)
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation}
    return Command(echo, name="values.echo"), received


@pytest.fixture
def register():
    added = []

    def add(made):
        registry.add(made)
        added.append(made)
        return made

    yield add
    for made in added:
        registry.remove(made)


ARRIVING = [
    (Invoice, Invoice(Vat.FULL, [Term.SPRING])),
    (list[Literal[Kind.REFUND, "all"] | None], [Kind.REFUND, "all", None]),
    (Sequence[Access], [Access(0), Access.READ, Access(3), Access(9)]),
    (tuple[Status | str | Point | Line, ...], (Status.PAID, "other", Point(1, 2), LINE)),
    (Page[Vat], Page([Vat.FULL])),
    (KindPage, KindPage([Kind.CHARGE])),
    (Annotated[NewType("Rate", Vat), {}], Vat.FULL),
    (dict[str, list[str]], {"seat": [ErrorDetail("Taken.", "taken")]}),
    (Kind, Kind.REFUND),
    ("Kind | None", Kind.REFUND),
    (Status, Status.PAID),
    (dict[Kind, list[Status]], {Kind.CHARGE: [Status.PAID]}),
    (Line, LINE),
    (Doubled, Doubled(1)),
    (set[Kind], {Kind.REFUND}),
    (tuple[Kind, Point], (Kind.CHARGE, Point(1, 2))),
    (Address, {"city": "Ulm", "street": "Main"}),
    (Literal["a", "b"], "b"),
    (datetime.datetime, SECOND_HALF_PAST_TWO),
    (float, float("nan")),
    (Any, {"pair": (1, [2.0, Decimal("2.00")]), "at": SECOND_HALF_PAST_TWO}),
]


def test_a_value_reaches_the_function_and_its_caller_as_it_was_sent(node, register):
    for annotation, value in ARRIVING:
        echo, received = echo_of(annotation)
        returned = register(echo).propose(value)
        assert repr(received) == repr([value])
        assert repr(returned) == repr(value)
        registry.remove(echo)


@pytest.mark.parametrize(
    ("annotation", "sent", "arrives"),
    [
        (float, 1, 1.0),
        (Decimal, 3, Decimal(3)),
        (list[int], (1, 2), [1, 2]),
        (Status, "paid", Status.PAID),
        (Status | None, "paid", Status.PAID),
        (str, Status.PAID, "paid"),
        (Any, {"status": {Status.PAID}}, {"status": {"paid"}}),
        (Decimal, Vat.FULL, Decimal("0.19")),
        (Vat, Decimal("0.190"), Vat.FULL),
        (datetime.date, Term.SPRING, datetime.date(2027, 4, 1)),
        (str, Vat.FULL.label, "full"),
        (Point, (1, 2), Point(1, 2)),
    ],
)
def test_an_equal_value_of_a_related_type_arrives_as_the_annotated_type(annotation, sent, arrives):
    echo, _ = echo_of(annotation)
    plain = codec.decode_command(echo.encode({"value": sent}, 1 << 20)).arguments
    assert repr(echo.arguments.receive(plain)) == repr({"value": arrives})
    assert repr(decode_result(echo.encode_result(sent), echo.result_type)) == repr(arrives)


@pytest.mark.parametrize(
    ("annotation", "value", "says"),
    [
        (Any, Kind.REFUND, "is <Kind.REFUND: 2> (Kind), but would arrive as 2 (int); annotate it with Kind"),
        (int, Kind.REFUND, "annotate it with Kind"),
        (dict[str, Any], {"kind": Kind.REFUND}, "'value'['kind'] is <Kind.REFUND: 2>"),
        (Kind, 2, "is 2 (int), but would arrive as <Kind.REFUND: 2>"),
        (list, [LINE], "annotate it with Line"),
        (Line, GiftLine(Kind.CHARGE, Decimal(1), message="Hi"), "annotate it with GiftLine"),
        (Line, Line(Kind.CHARGE, 0.5), "'value'.amount is 0.5 (float), but would arrive as Decimal"),
        (Address, {"street": "Main", "city": "Ulm", "floor": 3}, "but would arrive as"),
        (tuple, Point(1, 2), "annotate it with Point"),
        (float, 2**53 + 1, "is 9007199254740993 (int), but would arrive as 9007199254740992.0"),
        (Literal[Kind.CHARGE], Kind.REFUND, "does not fit"),
        (Annotated[list[Kind], msgspec.Meta(min_length=1)], [], "length >= 1"),
        (Address, {"street": "Main"}, "requires the field 'city'"),
        (Decimal, "1.5", "but would arrive as Decimal"),
        (datetime.date, "2024-01-01", "Expected `date`, got `str`"),
        (dict, QueryDict("tag=a&tag=b"), "but would arrive as"),
    ],
)
def test_a_value_that_would_change_is_refused_as_an_argument_and_as_a_result(annotation, value, says):
    echo, _ = echo_of(annotation)
    with pytest.raises(InvalidArguments, match=re.escape(says)):
        echo.encode({"value": value}, 1 << 20)
    with pytest.raises(TypeError, match="returned a value that cannot be replicated"):
        echo.encode_result(value)


@pytest.mark.parametrize(
    ("annotation", "says"),
    [
        (Item, "Item cannot be replicated; use its primary key"),
        ("list[Item] | None", "Item cannot be replicated"),
        (WithItem, "Item cannot be replicated"),
        (complex, "complex cannot be replicated; use a dataclass"),
        (Line | Offer, "unions may not contain more than one"),
        (frozendict, "frozendict cannot be replicated; use dict"),
        (list[frozendict[str, int]] | None, "frozendict cannot be replicated; use dict"),
        (frozendict[str, Kind], "frozendict cannot be replicated; use dict"),
    ],
)
def test_an_unsupported_annotation_is_refused_when_the_command_is_defined(annotation, says):
    with pytest.raises(TypeError, match=f"echo: the annotation of 'value' is not supported: .*{says}"):
        echo_of(annotation)


def test_a_value_is_refused_long_before_it_could_exceed_a_nodes_recursion_limit():
    echo, _ = echo_of(Any)
    value = 1
    for _ in range(MAX_DEPTH):
        value = (value,)
    echo.encode({"value": value}, 1 << 20)
    with pytest.raises(InvalidArguments, match="'value' is nested more than 64 levels deep"):
        echo.encode({"value": (value,)}, 1 << 20)


def test_a_model_is_refused_as_the_annotation_of_a_result():
    def find() -> Item: ...

    with pytest.raises(TypeError, match="the annotation of the result is not supported"):
        command(find)


@pytest.mark.parametrize("first", ["lazy_booking", "lazy_seats"])
@pytest.mark.parametrize("future", ["", "from __future__ import annotations"], ids=["deferred", "text"])
def test_an_annotation_may_be_imported_lazily_from_a_module_that_imports_the_command(
    first, future, tmp_path, monkeypatch
):
    (tmp_path / "lazy_booking.py").write_text(
        f"{future}\n"
        "from raftlog.commands.decorator import Command\n"
        "lazy from lazy_seats import Seat\n"
        "@lambda function: Command(function, name='shop.book')\n"
        "def book(seat: Seat, others: list[Seat]) -> Seat: ...\n"
    )
    (tmp_path / "lazy_seats.py").write_text(
        "import enum\nfrom lazy_booking import book\nSeat = enum.Enum('Seat', 'AISLE')\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    try:
        importlib.import_module(first)
        seats = importlib.import_module("lazy_seats")
        given = {"seat": seats.Seat.AISLE, "others": [seats.Seat.AISLE]}
        assert seats.book.arguments.receive(codec.decode(codec.encode(given))) == given
    finally:
        sys.modules.pop("lazy_booking", None)
        sys.modules.pop("lazy_seats", None)


def test_a_lazy_import_that_fails_is_reported_with_its_annotation():
    source = "lazy from no_such_module import Seat\ndef book(seat: Seat): ..."
    exec(compile(source, "shop", "exec", dont_inherit=True), namespace := {"__name__": "shop"})
    book = Command(namespace["book"], name="shop.book")
    with pytest.raises(TypeError, match="'seat' cannot be resolved: No module named 'no_such_module'"):
        book.encode({"seat": 1}, 1 << 20)


def test_a_deferred_annotation_may_name_a_class_that_is_defined_later():
    source = "def book(kinds: list[Later]) -> Later: ..."
    exec(compile(source, "shop", "exec", dont_inherit=True), namespace := {"__name__": "shop"})
    book = Command(namespace["book"], name="shop.book")
    namespace["Later"] = Kind
    assert book.arguments.receive({"kinds": [member_of(Kind.REFUND)]}) == {"kinds": [Kind.REFUND]}


def test_a_set_is_not_turned_into_a_list():
    echo, _ = echo_of(list[int])
    with pytest.raises(raftlog.exceptions.InvalidArguments, match="would arrive as"):
        echo.encode({"value": {1, 2}}, 1000)


def test_a_default_of_none_makes_a_parameter_optional():
    def annotate(note: str = None): ...  # noqa: RUF013

    assert codec.decode_command(Command(annotate, name="x").encode({"note": None}, 100)).arguments == {"note": None}


def test_a_result_that_does_not_fit_rolls_its_command_back(node, register):
    def add() -> int:
        return Item.objects.create(name="nail").name

    with pytest.raises(CommandFailed, match="Expected `int`, got `str`"):
        register(Command(add, name="values.add")).propose()
    assert not Item.objects.exists()


def test_outcome_restores_a_result_without_being_told_the_command(node, register):
    echo, _ = echo_of(Line)
    node.lose_answer = lambda payloads: len(node.proposed) > 1  # the first entry opens the session
    with pytest.raises(raftlog.exceptions.OutcomeUnknown) as unknown:
        register(echo).using(timeout=0.2).propose(LINE)
    assert raftlog.outcome(unknown.value.proposal_id, timeout=10) == LINE


def test_a_process_without_the_command_never_gets_a_bare_value():
    echo, _ = echo_of(Kind)
    with pytest.raises(TypeError, match="has committed, but this process lacks the code"):
        decode_result(echo.encode_result(Kind.REFUND))


def test_a_member_that_this_code_lacks_is_a_mismatch():
    echo, _ = echo_of(Kind)
    assert echo.arguments.receive({"value": member_of(Kind.REFUND)}) == {"value": Kind.REFUND}
    with pytest.raises(Mismatch, match="has an annotation for 'value' that"):
        echo.arguments.receive({"value": EnumMember(("GIFT",), 2, equals_value=False)})


def test_a_dataclass_that_rejects_its_fields_only_later_fails_the_call_and_not_the_node(node, register, monkeypatch):
    echo, _ = echo_of(Offer)
    offer = register(echo).propose(Offer("tea"))
    propose = node.propose

    def end_offer_and_propose(*arguments):
        monkeypatch.setattr(Offer, "IS_OPEN", False)
        propose(*arguments)

    monkeypatch.setattr(node, "propose", end_offer_and_propose)
    with pytest.raises(CommandFailed, match="the offer has ended"):
        echo.propose(offer)
    assert node.machine.healthy


def test_an_attribute_that_is_not_a_field_arrives_or_is_refused():
    echo, _ = echo_of(Basket)
    basket = Basket(1)
    assert basket.label == "of 1"
    echo.encode({"value": basket}, 1000)
    basket.prices.append(30)
    with pytest.raises(InvalidArguments, match=r"'value'\.prices would be lost; declare it as a field of Basket"):
        echo.encode({"value": basket}, 1000)


@pytest.mark.parametrize("place", ["value", "return"])
def test_an_undefined_name_is_an_error_before_the_call_until_it_is_defined(place, monkeypatch):
    @dataclass
    class Receipt:
        balance: Money  # noqa: F821

    def book(value): ...

    book.__annotations__ = {place: Receipt | None}
    declared = Command(book, name="values.book")
    with pytest.raises(TypeError, match=r"book: the annotation of .* name 'Money' is not defined"):
        declared.encode({"value": None}, 1000)
    monkeypatch.setitem(globals(), "Money", Decimal)
    declared.encode({"value": None}, 1000)


def test_an_alias_may_be_generic_and_recursive():
    type Tree[T] = T | list[Tree[T]]
    echo, _ = echo_of(Tree[Kind])
    assert decode_result(echo.encode_result([[Kind.REFUND]]), echo.result_type) == [[Kind.REFUND]]


PRICES = {"tea": 100}


@dataclass(frozen=True)
class Quote:
    price: int = field(init=False)
    earlier: list[int] = field(default_factory=list)

    def __post_init__(self):
        object.__setattr__(self, "price", PRICES["tea"])
        object.__setattr__(self, "tax", {"vat": Decimal(self.price) / 10})
        self.earlier.append(self.price)


class Bid(msgspec.Struct):
    quote: Quote
    price: int = 0

    def __post_init__(self):
        self.price = PRICES["tea"]


def test_post_init_does_not_change_what_was_stored(monkeypatch):
    echo, _ = echo_of(Bid)
    bid = Bid(Quote())
    call, result = echo.encode({"value": bid}, 1000), echo.encode_result(bid)
    monkeypatch.setitem(PRICES, "tea", 130)
    argument = echo.arguments.receive(codec.decode_command(call).arguments)["value"]
    for arrived in (argument, decode_result(result, echo.result_type)):
        assert arrived.price == 100
        assert vars(arrived.quote) == {"price": 100, "earlier": [100], "tax": {"vat": 10}}


@pytest.mark.parametrize(
    ("kind", "arguments"),
    [
        (datetime.datetime, (2030, 1, 2, 3, 4, 5, 6, ZoneInfo("Asia/Tokyo"))),
        (datetime.date, (2030, 1, 2)),
        (datetime.time, (3, 4, 5, 6, datetime.UTC)),
        (datetime.timedelta, (-1, 2, 3)),
        (Decimal, ("1.50",)),
        (UUID, ("7" * 32,)),
    ],
)
def test_an_instance_of_a_librarys_subclass_arrives_as_its_base(kind, arguments):
    echo, _ = echo_of(kind)
    value = type("Subclass", (kind,), {})(*arguments)
    assert repr(decode_result(echo.encode_result(value))) == repr(kind(*arguments))


class LibraryZone(datetime.tzinfo):
    def __init__(self, winter, summer):
        self.winter, self.summer = winter, summer

    def utcoffset(self, moment):
        return datetime.timedelta(hours=self.summer if moment and 4 <= moment.month <= 9 else self.winter)


def test_a_librarys_time_zone_is_accepted_only_if_its_offset_is_fixed():
    echo, _ = echo_of(Any)
    moment = datetime.datetime(2030, 1, 1, 10, tzinfo=LibraryZone(2, 2))
    for value in (moment, moment.timetz()):
        assert decode_result(echo.encode_result(value)).isoformat() == value.isoformat()
    with pytest.raises(InvalidArguments, match="convert it to a ZoneInfo"):
        echo.encode({"value": moment.replace(tzinfo=LibraryZone(1, 2))}, 1000)


def test_a_librarys_datetime_is_accepted_in_the_hour_that_repeats():
    echo, _ = echo_of(datetime.datetime)
    zone = type("Subclass", (ZoneInfo,), {})("Europe/Berlin")
    moment = datetime.datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=zone)
    assert decode_result(echo.encode_result(moment)).isoformat() == "2030-10-27T02:30:00+01:00"


def test_a_duration_of_calendar_months_is_refused():
    echo, _ = echo_of(datetime.timedelta)
    month = type("Duration", (datetime.timedelta,), {"months": 1})(days=30)
    with pytest.raises(InvalidArguments, match="has months or years"):
        echo.encode({"value": month}, 1000)


SEASONAL_ZONE = LibraryZone(1, 2)


@dataclass
class Opening:
    hour: int

    def __post_init__(self):
        self.moment = datetime.datetime(2030, 1, 1, self.hour, tzinfo=SEASONAL_ZONE)


@dataclass
class Booking:
    def __post_init__(self):
        self.kind = Kind.CHARGE


@pytest.mark.parametrize("value", [Opening(9), Booking()])
def test_an_attribute_that_cannot_be_stored_is_refused(value):
    echo, _ = echo_of(type(value))
    with pytest.raises(InvalidArguments, match="cannot be stored, so it might arrive changed"):
        echo.encode({"value": value}, 1000)


def test_an_error_shows_a_class_that_is_defined_after_the_command():
    source = "def book(days: list[Day]): ..."
    exec(compile(source, "shop", "exec", dont_inherit=True), namespace := {"__name__": "shop"})
    book = Command(namespace["book"], name="shop.book")
    namespace["Day"] = datetime.date
    with pytest.raises(InvalidArguments, match=r"it takes days: list\[datetime.date\]$"):
        book.encode({}, 1 << 20)
