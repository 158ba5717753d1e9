"""A command is ordinary Django. Whatever it returns or raises is its result, and it leaves nothing behind."""

import builtins
import contextvars
import datetime
import decimal
import sys
import uuid

import pytest
from django.db import Error as DjangoDatabaseError
from django.db import connection, transaction
from django.db.models.signals import post_save
from django.utils import timezone, translation

from raftlog.apply.failures import lacks_schema
from raftlog.commands.decorator import Command
from raftlog.exceptions import CommandFailed, CommandNotSupported
from raftlog.exceptions.commands import NotMigrated
from raftlog.raft.consensus.entries import COMMAND
from tests.apply.log import START
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item, Order, Shelf

MISSING = (
    "SELECT 1 FROM no_such_table",
    "SELECT no_such_column FROM warehouse_item",
    "INSERT INTO warehouse_item (no_such_column) VALUES (1)",
    "INSERT INTO no_such_table VALUES (1)",
    "UPDATE warehouse_item SET no_such_column = 1",
)


def names():
    return sorted(Item.objects.values_list("name", flat=True))


def test_auto_increment_keys_the_clock_random_values_and_signals_work(leader, declare):
    def shelve(instance, **_):
        Shelf.objects.create(code=uuid.uuid4().hex[:20], item_name=instance)

    @declare
    def stock() -> tuple[int, datetime.datetime]:
        order = Order.objects.create(item=Item.objects.create(name="nail"), quantity=1, made_at=timezone.now())
        return order.pk, order.made_at

    post_save.connect(shelve, sender=Item)
    try:
        assert stock.propose() == Order.objects.values_list("pk", "made_at").get()
    finally:
        post_save.disconnect(shelve, sender=Item)
    assert Shelf.objects.get().item_name_id == "nail"


def test_a_command_gets_the_context_if_it_asks_for_it(node, declare):
    command = declare(
        lambda context, a: [context.command, context.term, context.now.timestamp(), a], takes_context=True
    )
    assert command.propose(5) == [command.name, 1, START / 1e6, 5]


def test_a_call_and_its_hooks_have_the_language_and_time_zone_of_its_caller(node, declare):
    in_hooks = []

    def locale():
        return [translation.get_language(), timezone.get_current_timezone_name()]

    @declare
    def look():
        transaction.on_commit(lambda: in_hooks.append(locale()))
        return locale()

    with translation.override("de"), timezone.override("Asia/Tokyo"):
        assert look.propose() == ["de", "Asia/Tokyo"]
    node.settle()
    assert look.propose() == locale()
    node.settle()
    assert in_hooks == [["de", "Asia/Tokyo"], locale()]


def test_a_call_leaves_no_language_time_zone_or_context_variable_behind(caller, declare):
    tenant = contextvars.ContextVar("tenant", default="none")

    @declare
    def change():
        translation.activate("fr")
        timezone.activate("Asia/Tokyo")
        tenant.set("first")

    look = declare(lambda: [translation.get_language(), timezone.get_current_timezone_name(), tenant.get()])
    before, _, after = caller.together(caller.call(look), caller.call(change), caller.call(look))
    assert before == after


def test_a_call_has_the_decimal_context_of_its_process_and_cannot_change_it(leader, caller, declare):
    leader.worker.call(lambda: setattr(decimal.getcontext(), "rounding", decimal.ROUND_HALF_UP))

    @declare
    def price():
        rounded = round(decimal.Decimal("0.125"), 2)
        decimal.getcontext().rounding = decimal.ROUND_DOWN
        return rounded

    assert caller.together(caller.call(price), caller.call(price)) == [decimal.Decimal("0.13")] * 2


def test_every_built_in_exception_is_the_result_of_its_call(caller, declare):
    kinds = {kind.__name__: kind for kind in vars(builtins).values() if isinstance(kind, type)}
    kinds = {name: kind for name, kind in kinds.items() if issubclass(kind, BaseException) and "Group" not in name}

    @declare
    def fail(name: str):
        Item.objects.create(name=name)
        raise kinds[name].__new__(kinds[name])

    calls = [caller.call(fail, name=name) for name in kinds]
    assert caller.together(*calls, caller.call(commands.get_or_add, name="last")) == [*kinds, True]
    assert names() == ["last"]


FAULTS = {
    "syntax": lambda: connection.cursor().execute("SELEC 1"),
    "function": lambda: connection.cursor().execute("SELECT no_such_function()"),
    "parameters": lambda: connection.cursor().execute("SELECT %s", [object()]),
    "overflow": lambda: connection.cursor().execute("SELECT abs(-9223372036854775807 - 1)"),
    "import": lambda: __import__("no_such_module"),
    "file": lambda: open("/no/such/file"),  # noqa: SIM115
    "recursion": lambda: FAULTS["recursion"](),
    "exit": sys.exit,
}


@pytest.mark.slow
def test_no_error_counts_as_a_fault_of_the_host(caller, declare):
    @declare
    def add(name: str):
        Item.objects.create(name=name)
        FAULTS.get(name, int)()

    before, *failures, after = caller.together(*(caller.call(add, name=name) for name in ["before", *FAULTS, "after"]))
    assert (before, after) == (None, None)
    assert all(failures)
    assert names() == ["after", "before"]


def test_a_call_returns_its_value_or_its_failure(caller):
    cases = [
        (commands.get_or_add, {"name": "nail"}, True),
        (commands.take_blindly, {"name": "nail", "quantity": -5}, 1),
        (commands.take, {"name": "nail", "quantity": 2}, 3),
        (commands.take, {"name": "nail", "quantity": 9}, "OutOfStock"),
        (commands.add_item, {"name": "nail"}, "IntegrityError"),
        (commands.take_blindly, {"name": "nail", "quantity": 9}, "IntegrityError"),
        (commands.take, {"name": "none such", "quantity": 1}, "DoesNotExist"),
        (commands.swallow, {"name": "nail"}, "swallowed"),
        (commands.get_or_add, {"name": "nail"}, False),
        (commands.return_object, {}, "TypeError"),
        (commands.return_much, {"size": 2 << 20}, "ValueError"),
    ]
    ends = caller.together(*(caller.call(command, **arguments) for command, arguments, _ in cases))
    assert ends == [expected for *_, expected in cases]
    assert list(Item.objects.values_list("name", "stock")) == [("nail", 3)]


# A caller and a leader of different releases


def test_the_leader_fills_in_the_default_of_an_argument_that_the_caller_does_not_know(node, declare):
    declare(lambda name, colour="red": [name, colour], name="shop.paint")
    assert Command(lambda name: None, name="shop.paint").propose("nail") == ["nail", "red"]


@pytest.mark.parametrize(
    ("of_caller", "says"),
    [
        (Command(lambda name: None, name="shop.newer"), "the leader has no command 'shop.newer'"),
        (Command(lambda title: None, name="shop.add"), "the leader's command 'shop.add' .*title"),
        (Command(lambda name=1: None, name="shop.add"), "the leader's command 'shop.add' .*name"),
    ],
    ids=["command", "argument", "type"],
)
def test_a_call_that_the_leader_cannot_run_is_refused_before_anything_runs(node, declare, of_caller, says):
    def add(name: str):
        Item.objects.create(name=name)

    declare(add, name="shop.add")
    with pytest.raises(CommandNotSupported, match=says):
        of_caller.propose(7)
    assert names() == []


def test_a_call_that_the_leader_cannot_decode_fails_alone(caller):
    calls = caller.payload(COMMAND, b"text"), caller.call(commands.get_or_add, name="nail")
    assert caller.together(*calls) == ["CommandNotSupported", True]


def test_a_call_that_uses_a_missing_table_or_column_is_told_to_migrate(leader):
    for sql in MISSING:
        with pytest.raises(NotMigrated, match=r"(?s)no_such.*manage\.py migrate"):
            commands.run_sql.propose(sql=sql)
    with pytest.raises(CommandFailed):
        commands.run_sql.propose(sql="SELEC 1")


@pytest.mark.parametrize("sql", MISSING)
def test_a_missing_table_or_column_is_recognized(database, sql):
    with pytest.raises(DjangoDatabaseError) as caught, transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(sql)
    assert lacks_schema(caught.value)


@pytest.mark.parametrize("sql", ["SELEC 1", "INSERT INTO warehouse_item (id, name, stock) VALUES (1, NULL, 1)"])
def test_an_error_for_another_reason_is_not_a_missing_table_or_column(database, sql):
    with pytest.raises(DjangoDatabaseError) as caught, transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(sql)
    assert not lacks_schema(caught.value)
