"""Commands have names and signatures. Arguments that do not fit are refused."""

import datetime
import uuid
from decimal import Decimal
from typing import Any, Optional

import pytest

from raftlog import command
from raftlog.commands.context import CommandContext
from raftlog.commands.decorator import Command, ContextCommand
from raftlog.commands.registry import Registry, registry
from raftlog.commands.values import codec
from raftlog.exceptions import InvalidArguments, PayloadTooLarge
from tests.apply.warehouse import commands


def test_the_name_is_the_apps_label_and_the_functions_name():
    assert commands.add_item.name == "warehouse.add_item"
    assert registry.get("warehouse.add_item") is commands.add_item
    assert "warehouse.add_item" in registry.known()
    assert registry.get("add_item") is None


def test_outside_of_apps_the_name_is_the_modules():
    def act(): ...

    assert Command(act).name == f"{__name__}.act"


def test_a_name_belongs_to_one_function():
    ours = Registry()
    ours.add(Command(lambda: 1, name="a"))
    with pytest.raises(TypeError, match=r"the command 'a' is declared twice: by <Command .*rename one"):
        ours.add(Command(lambda: 2, name="a"))


def test_commands_declared_before_the_apps_are_loaded_are_named_later(monkeypatch):
    from django.apps import apps

    ours = Registry()
    monkeypatch.setattr(apps, "apps_ready", False)
    ours.add(commands.add_item)
    monkeypatch.undo()
    assert ours.known() == ["warehouse.add_item"]


def test_a_command_can_be_called_directly(node):
    def double(*, number: int) -> int:
        return number * 2

    made = Command(double, name="double")
    assert made(number=3) == 6
    assert made.__name__ == "double"
    assert made.__wrapped__ is double


def test_a_direct_call_passes_the_context_if_the_command_takes_one(node):
    made = ContextCommand(lambda context, number: context.term + number, name="add", takes_context=True)
    assert made(CommandContext(term=7), 3) == 10


@pytest.mark.parametrize("function", [lambda: None, lambda *, context: None])
def test_a_command_that_takes_the_context_needs_a_parameter_for_it(function):
    with pytest.raises(TypeError, match="context"):
        Command(function, name="x", takes_context=True)


async def coroutine(): ...


def generator():
    yield


@pytest.mark.parametrize(
    ("function", "says"),
    [
        (lambda *args: None, r"\*args is not supported; name each argument"),
        (lambda **options: None, r"\*\*options is not supported"),
        (coroutine, "must be a plain function"),
        (generator, "must be a plain function"),
    ],
    ids=["args", "kwargs", "async", "generator"],
)
def test_functions_that_cannot_be_commands_are_refused(function, says):
    with pytest.raises(TypeError, match=says):
        Command(function, name="x")


@pytest.mark.parametrize("kind", [SystemExit, int, "ValueError"])
def test_exceptions_that_cannot_be_declared_are_refused(kind):
    with pytest.raises(TypeError, match=r"raises|cannot be declared"):
        command(name="never", raises=[kind])(lambda: None)


@pytest.mark.parametrize("seconds", [0, -1, 3601, float("nan"), None, "3"])
def test_an_invalid_time_limit_is_refused(seconds):
    with pytest.raises(TypeError, match="must be above 0 and at most 3600 seconds"):
        Command(lambda: None, time_limit=seconds)


def everything(
    *,
    i: int = 0,
    f: float = 0.0,
    s: str = "",
    b: bool = False,
    by: bytes = b"",
    d: Decimal = Decimal(0),
    when: Optional[datetime.datetime] = None,  # noqa: UP045
    day: datetime.date | None = None,
    u: uuid.UUID | None = None,
    li: list[int] = (),
    di: dict[str, Any] | None = None,
    anything=None,
    later: str | None = None,
): ...


EVERYTHING = Command(everything, name="everything")
NOW = datetime.datetime(2024, 1, 1, tzinfo=datetime.UTC)


@pytest.mark.parametrize(
    "arguments",
    [
        {},
        {"i": 2**63, "f": 1, "s": "x", "b": True, "by": b"x", "d": 3, "when": NOW, "day": NOW.date()},
        {"u": uuid.UUID(int=7), "li": [1], "di": {"a": 1}, "anything": [NOW], "later": "x", "when": None},
        {"li": (1, 2), "d": Decimal("1.5"), "f": float("inf")},
    ],
    ids=str,
)
def test_arguments_that_fit_are_encoded(arguments):
    body = EVERYTHING.encode(arguments, 1 << 20)
    decoded = codec.decode_command(body)
    sent = decoded.arguments
    assert decoded.name == "everything"
    assert sent.keys() == arguments.keys(), "the worker fills in the defaults"
    for key, value in arguments.items():
        assert sent[key] == (list(value) if isinstance(value, tuple) else value)


@pytest.mark.parametrize(
    ("name", "value", "says"),
    [
        ("i", "2", r"^everything: argument 'i' is '2' \(str\), which does not fit .*: Expected `int`, got `str`$"),
        ("i", True, r"is True \(bool\).*Expected `int`"),
        ("i", 1.5, "is 1.5 .*Expected `int`"),
        ("f", "1", "Expected `float`"),
        ("b", 1, "Expected `bool`"),
        ("s", None, r"is None \(NoneType\).*Expected `str`"),
        ("by", "x", "Expected `bytes`"),
        ("d", 1.5, r"is 1.5 \(float\), but would arrive as Decimal"),
        ("when", NOW.date(), r"Expected `datetime \| null`"),
        ("day", NOW, r"Expected `date \| null`"),
        ("u", "x", r"Expected `uuid \| null`"),
        ("li", {}, "Expected `array`"),
        ("di", [], r"Expected `object \| null`"),
        ("anything", object(), r"^everything: argument 'anything' is of type builtins.object"),
        ("i", 2**64, r"argument 'i' is 18446744073709551616, beyond 64 bits"),
        ("s", "x" * 100 + "\ud800", "not valid Unicode"),
        ("day", "x" * 100, r"x…\)? ?\(str\)|x… \(str\)"),
        ("whenn", NOW, "^everything: unknown argument 'whenn'; did you mean 'when'?"),
        ("zzz", NOW, "unknown argument 'zzz'; it takes i: int = 0,"),
    ],
)
def test_arguments_that_do_not_fit_are_refused(name, value, says):
    with pytest.raises(InvalidArguments, match=says):
        EVERYTHING.encode({name: value}, 1 << 20)


def test_a_missing_argument_is_named():
    says = r"warehouse.take: argument 'quantity' is missing; it takes name: str, quantity: int"
    with pytest.raises(InvalidArguments, match=says):
        commands.take.encode({"name": "nail"}, 1 << 20)


def test_an_argument_too_large_names_size_and_limit():
    says = r"warehouse.add_item: the arguments take at least \d+ bytes, the limit is 1048576"
    with pytest.raises(PayloadTooLarge, match=says):
        commands.add_item.encode({"name": "x" * (1 << 20)}, 1 << 20)
    small = Command(lambda *, text: None, name="small", max_bytes=30)
    with pytest.raises(PayloadTooLarge, match=r"take \d+ bytes with their context, the limit is 30"):
        small.encode({"text": "x" * 20}, 1 << 20)


def test_a_reader_waits_for_a_command_that_is_being_named():
    """get() takes the lock only if it sees an unnamed command."""
    ours = Registry()

    class Watched(Command):
        @property
        def name(self):
            assert ours._unnamed == [self]
            return "a"

    ours.add(Watched(lambda: 1))
    assert ours.get("a")
