"""A repeat waits for the work that has claimed its key, at every isolation level (rule: idempotency keys)."""

import pytest
from django.db import connection, transaction
from psycopg import IsolationLevel

import raftlog
from raftlog.commands.idempotency import idempotency_table
from raftlog.commands.idempotency.idempotency_key import IdempotencyName
from raftlog.commands.values import codec
from raftlog.utils import clock
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item
from tests.backends.postgresql.transaction.beside import in_thread, uncommitted, wait_for_lock_wait
from tests.commands.conftest import leader

__all__ = ["leader"]
pytestmark = [
    pytest.mark.parametrize("leader", ["postgresql"], indirect=True),
    pytest.mark.postgresql,
    pytest.mark.long("integration"),
]
KEY = IdempotencyName("", "k")


@pytest.fixture(params=["READ_COMMITTED", "REPEATABLE_READ", "SERIALIZABLE"])
def level(request, leader, monkeypatch):
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "isolation_level", IsolationLevel[request.param])
    return request.param


def place():
    """A second run would violate the primary key."""
    with raftlog.idempotent("k") as request:
        if not request.is_repeat:
            request.result = Item.objects.create(pk=7, name="nail", stock=1).pk
    return request.result, request.is_repeat


def overlapping(first, repeat, after=lambda: None):
    with uncommitted(first, after):
        future = in_thread(repeat)
        wait_for_lock_wait()
    return future.result(60)


@pytest.mark.parametrize("has_expired_row", [False, True])
def test_a_repeat_gets_the_first_result(level, has_expired_row):
    if has_expired_row:
        idempotency_table.record("default", KEY.asking(), None, log_time=-idempotency_table.lifetime(), result=b"old")
    assert overlapping(place, place) == (7, True)


def test_a_repeat_inside_atomic_gets_the_result_unless_its_snapshot_is_older(level):
    if level == "READ_COMMITTED":
        assert overlapping(place, transaction.atomic(place)) == (7, True)
    else:
        with pytest.raises(raftlog.exceptions.TransactionConflict):
            overlapping(place, transaction.atomic(place))


def test_a_repeat_does_the_work_if_the_first_is_rolled_back(level):
    assert overlapping(place, place, lambda: transaction.set_rollback(True)) == (7, False)


def test_a_call_gets_the_result_of_a_former_workers_late_commit(level):
    def former_worker():
        commands.add_item(name="nail")
        keyed = KEY.asking("command", commands.add_item.name, {"name": "nail"})
        idempotency_table.record("default", keyed, None, log_time=clock.wall_microseconds(), result=codec.encode(7))

    assert overlapping(former_worker, lambda: commands.add_item.using(idempotency_key="k").propose(name="nail")) == 7


@pytest.mark.parametrize("setting", ["lock_timeout", "statement_timeout"])
def test_a_repeat_that_cannot_wait_is_told_to_retry(leader, setting):

    with uncommitted(place):
        commands.run_sql(sql=f"SET {setting} = 500")
        with pytest.raises(raftlog.exceptions.RetryableError):
            place()


def test_a_claimed_key_has_no_outcome_yet(leader):
    with raftlog.idempotent("k"), pytest.raises(raftlog.exceptions.OutcomeUnknown):
        raftlog.outcome(idempotency_key="k")
