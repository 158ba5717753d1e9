"""A call yields to the transactions whose locks it needs, and ends none of them (rule: blocked calls)."""

import time
from contextlib import suppress

import pytest
from django.db import OperationalError, connection, transaction
from django.db.models import F

from raftlog.backends.postgresql.transaction.lock_waits import MAX_TOTAL_WAIT, MAX_WAIT
from raftlog.commands.failures import decode_failure
from raftlog.exceptions.commands import CommandBlocked
from raftlog.raft.server.commands.calls import Call
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item
from tests.backends.postgresql.transaction.beside import in_thread, uncommitted, wait_for_lock_wait
from tests.commands.caller import group_sizes
from tests.commands.conftest import caller, declare, leader
from tests.waiting import wait_until

__all__ = ["caller", "declare", "leader"]
pytestmark = [
    pytest.mark.parametrize("leader", ["postgresql"], indirect=True),
    pytest.mark.postgresql,
    pytest.mark.long("integration"),
]


@pytest.fixture(autouse=True)
def items(leader):
    Item.objects.bulk_create([Item(pk=1, name="nail", stock=5), Item(pk=2, name="bolt", stock=5)])


def restock(name="nail"):
    return Item.objects.filter(name=name).update(stock=F("stock") + 1)


def stocks():
    return list(Item.objects.order_by("pk").values_list("stock", flat=True))


def attempt(leader, *payloads, **options):
    calls = [Call(payload, time.monotonic() + 60) for payload in payloads]
    return leader.worker.call(lambda: leader.worker.run(calls, **options))


def test_the_calls_around_a_blocked_one_commit_and_it_runs_once_the_lock_is_free(leader, caller):
    calls = [caller.call(commands.take_blindly, name=name, quantity=1) for name in ("bolt", "nail", "bolt")]
    with uncommitted(restock):
        results = in_thread(caller.together, *calls)
        wait_until(lambda: stocks() == [5, 3])
    assert results.result(60) == [1, 1, 1]
    assert stocks() == [5, 3]
    assert group_sizes(leader) == [1, 1, 1]


def test_the_report_tells_a_wait_from_work(leader, caller):
    with uncommitted(restock):
        report = attempt(leader, caller.call(commands.take_blindly, name="nail", quantity=1))
    (call,) = report.calls
    assert 0 < report.lock_waits[call.key] < report.durations[call.key]


def catch_in_python():
    with suppress(BaseException), transaction.atomic():
        restock()


def catch_without_savepoint():
    with suppress(BaseException):
        commands.run_sql.function(sql="UPDATE warehouse_item SET stock = 0")


def catch_in_plpgsql():
    handler = "EXCEPTION WHEN query_canceled OR lock_not_available THEN NULL"
    commands.run_sql(sql=f"DO $$ BEGIN UPDATE warehouse_item SET stock = 0; {handler}; END $$")


def retry_forever():
    while True:
        with suppress(OperationalError), transaction.atomic():
            return restock()


def iterate():
    list(Item.objects.select_for_update().iterator())


def write_while_iterating():
    items = Item.objects.order_by("pk").iterator(chunk_size=1)
    restock(next(items).name)


def check_foreign_key():
    commands.order(item_id=1, quantity=1)


@pytest.mark.parametrize(
    "wait",
    [
        catch_in_python,
        catch_without_savepoint,
        catch_in_plpgsql,
        retry_forever,
        iterate,
        write_while_iterating,
        check_foreign_key,
    ],
)
def test_a_blocked_call_is_rolled_back_whatever_it_does_with_the_error(leader, caller, declare, wait):
    hooks = []

    @declare
    def blocked():
        transaction.on_commit(lambda: hooks.append(1))
        restock("bolt")
        wait()

    with uncommitted(lambda: Item.objects.select_for_update().get(name="nail")):
        report = attempt(leader, caller.call(commands.take_blindly, name="bolt", quantity=2), caller.call(blocked))
    leader.settle()
    (call,) = report.calls
    assert call.blocker.startswith("database process ")
    assert (call.attempts, call.failure, stocks(), hooks) == (0, b"", [5, 3], [])


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT id FROM warehouse_item FOR UPDATE NOWAIT", "LockNotAvailable"),
        ("SELECT id FROM warehouse_item FOR UPDATE SKIP LOCKED", 2),
        ("SET LOCAL lock_timeout = 100; SELECT id FROM warehouse_item FOR UPDATE", "LockNotAvailable"),
        ("SET LOCAL lock_timeout = 1200; SELECT id FROM warehouse_item FOR UPDATE", "LockNotAvailable"),
    ],
)
def test_a_function_can_limit_its_own_wait(caller, declare, sql, expected):
    @declare
    def look():
        try:
            return commands.run_sql(sql=sql)[0]
        except OperationalError as error:
            return type(error.__cause__).__name__

    with uncommitted(restock):
        assert caller.together(caller.call(commands.get_or_add, name="bolt"), caller.call(look)) == [False, expected]


@pytest.mark.parametrize("value", ["'10s'", "0"])
def test_a_timeout_that_cannot_be_reached_does_not_lengthen_the_wait(leader, caller, declare, value):
    @declare
    def careful():
        with connection.cursor() as cursor:
            cursor.execute(f"SET LOCAL lock_timeout = {value}")
        restock()

    with uncommitted(restock):
        report = attempt(leader, caller.call(careful))
    (call,) = report.calls
    assert report.lock_waits[call.key] < MAX_TOTAL_WAIT / 2


def test_a_call_keeps_its_place_in_a_queue_that_advances(leader, caller):
    @transaction.atomic
    def hold():
        Item.objects.select_for_update().get(name="nail")
        time.sleep(MAX_WAIT / 3)

    payload = caller.call(commands.take_blindly, name="nail", quantity=1)
    with uncommitted(hold):
        holders = [in_thread(hold) for _ in range(6)]
        wait_for_lock_wait(len(holders))
    report = attempt(leader, payload)
    for holder in holders:
        holder.result(60)
    assert (report.calls, stocks()) == ([], [4, 5])


def test_a_call_yields_in_a_deadlock(declare):
    @declare
    def restock_both():
        return restock("bolt") + restock("nail")

    with uncommitted(restock, after=lambda: restock("bolt")):
        result = in_thread(restock_both.propose)
        wait_for_lock_wait()
    assert (result.result(60), stocks()) == (2, [7, 7])


def test_a_call_that_is_blocked_until_its_deadline_has_a_committed_failure(leader, caller):
    payload = caller.call(commands.take_blindly, name="nail", quantity=1)
    call = Call(payload, time.monotonic() + 0.5, blocker="database process 7")
    leader.worker.call(lambda: leader.worker.run([call]))
    error = decode_failure(caller.outcomes(payload)[0].result)  # a late copy does not run either
    assert isinstance(error, CommandBlocked)
    assert "database process 7" in str(error)
    assert stocks() == [5, 5]


def test_every_call_succeeds_beside_eight_writers_of_its_row():
    writers = [in_thread(lambda: [transaction.atomic(restock)() for _ in range(10)]) for _ in range(8)]
    assert [commands.take_blindly.propose(name="nail", quantity=-1) for _ in range(10)] == [1] * 10
    for writer in writers:
        writer.result(60)
    assert stocks() == [95, 5]
