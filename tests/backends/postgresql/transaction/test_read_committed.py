"""A call runs at the project's isolation level, so raftlog's own code must lock the rows that it relies on."""

import datetime

import pytest
from django.db import connection, transaction
from django.db.models.signals import pre_delete
from psycopg import IsolationLevel

from raftlog.commands.context import EPOCH
from raftlog.commands.idempotency import idempotency_table
from raftlog.commands.scheduling import schedule_table
from raftlog.commands.values.codec import Keyed
from raftlog.contrib import locks
from raftlog.contrib.locks.models import NewestToken
from raftlog.exceptions import StaleToken
from raftlog.exceptions.database import UniqueConflict
from raftlog.models import IdempotencyKey, ScheduledCall
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item, Order
from tests.backends.postgresql.transaction.beside import in_thread, uncommitted, wait_for_lock_wait
from tests.commands.conftest import caller, declare, leader

__all__ = ["caller", "declare", "leader"]
pytestmark = [pytest.mark.parametrize("leader", ["postgresql"], indirect=True), pytest.mark.postgresql]


KEYED = Keyed(scope="", key="k", digest=bytes(16))
LATER = 2 * idempotency_table.lifetime()


def create_table(model):
    with connection.schema_editor() as editor:
        editor.create_model(model)


def behind(rival, function):
    """Return the result of a function that has had to wait for the transaction of `rival`."""
    with uncommitted(rival):
        result = in_thread(function)
        wait_for_lock_wait()
    return result.result(60)


@pytest.mark.parametrize("level", [None, IsolationLevel.REPEATABLE_READ, IsolationLevel.SERIALIZABLE])
def test_a_call_has_the_isolation_level_of_a_transaction(leader, monkeypatch, level):
    if level:
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "isolation_level", level)
    (found,) = commands.run_sql.propose(sql="SHOW transaction_isolation")
    assert found == (level.name.lower().replace("_", " ") if level else "read committed")


@pytest.mark.parametrize("lock", ["SELECT 1 FROM warehouse_item FOR UPDATE", "SELECT 1 FROM pg_advisory_xact_lock(1)"])
def test_a_call_sees_what_the_previous_holder_of_its_lock_has_written(leader, declare, lock):
    item = Item.objects.create(name="the last seat")

    @declare
    def book():
        commands.run_sql(sql=lock)
        return None if Order.objects.exists() else commands.order(item_id=item.pk, quantity=1)

    assert behind(book, book.propose) is None
    assert Order.objects.count() == 1


def test_a_group_waits_for_that_of_the_previous_worker(leader, declare):
    def previous_group():
        connection.begin_group(term=1)
        Item.objects.create(name="nail")

    @declare
    def count():
        return Item.objects.count()

    assert behind(previous_group, count.propose) == 1


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_scheduled_call_that_is_being_cancelled_or_replaced_does_not_run(leader, is_replaced):
    create_table(ScheduledCall)
    commands.add_item.using(run_after=EPOCH, schedule_key="k").schedule(name="old")
    (call,) = schedule_table.due_calls("default", leader.log_time, 1)

    def rival():
        if is_replaced:
            commands.add_item.using(run_after=datetime.timedelta(days=1), schedule_key="k").schedule(name="new")
        else:
            assert commands.add_item.cancel("k")

    behind(rival, lambda: (leader.worker.add([call.payload]), leader.settle()))
    assert (Item.objects.count(), ScheduledCall.objects.count()) == (0, is_replaced)


@pytest.fixture
def renew_key(leader):
    """A function that records a key again, having found it expired."""

    def receiver(**arguments):
        """With any receiver, QuerySet.delete() deletes by primary key."""

    idempotency_table.record("default", KEYED, None, log_time=1, result=b"old")
    expired = idempotency_table.find("default", KEYED, LATER)
    pre_delete.connect(receiver)
    yield transaction.atomic(lambda: idempotency_table.record("default", KEYED, expired, log_time=LATER, result=b"new"))
    pre_delete.disconnect(receiver)


def test_an_expired_key_is_recorded_again_only_once(renew_key):
    renew_key()
    with pytest.raises(UniqueConflict):
        renew_key()


def test_expiry_keeps_a_key_that_is_being_recorded_again(renew_key):
    def renew_first(execute, sql, *arguments):
        if sql.startswith("DELETE"):
            in_thread(renew_key).result(60)
        return execute(sql, *arguments)

    with connection.execute_wrapper(renew_first):
        idempotency_table.forget_expired("default", LATER)
    assert IdempotencyKey.objects.get().expires_at > LATER


def test_the_first_tokens_of_a_resource_are_compared(leader):
    create_table(NewestToken)
    behind(lambda: locks.guard("a", 1), transaction.atomic(lambda: locks.guard("a", 2)))
    with pytest.raises(StaleToken):
        behind(lambda: locks.guard("b", 2), transaction.atomic(lambda: locks.guard("b", 1)))
    assert list(NewestToken.objects.values_list("token", flat=True)) == [2, 2]
