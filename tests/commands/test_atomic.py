"""A call is a real atomic() block, whether it is proposed or made directly."""

from contextlib import suppress

import pytest
from django.db import DatabaseError, connection, transaction

from raftlog import CommandContext
from raftlog.exceptions import InsideTransaction
from raftlog.models import IdempotencyKey
from tests.apply.warehouse.commands import add_item, take
from tests.apply.warehouse.models import Item


def test_a_package_that_wraps_atomic_sees_the_rollback_of_a_call(caller, monkeypatch):
    ends, original = [], transaction.Atomic.__exit__

    def note_exit(self, kind, *arguments):
        ends.append(kind)
        return original(self, kind, *arguments)

    monkeypatch.setattr(transaction.Atomic, "__exit__", note_exit)
    assert caller.together(caller.call(take, name="nail", quantity=1)) == ["DoesNotExist"]
    assert Item.DoesNotExist in ends


def test_a_call_that_sets_the_rollback_flag_returns_its_result_and_leaves_nothing(leader, declare):
    hooks = []

    @declare
    def dry_run():
        add_item(name="nail")
        transaction.on_commit(lambda: hooks.append(1))
        count = Item.objects.count()
        transaction.set_rollback(True)
        return count

    assert dry_run.using(idempotency_key="k").propose() == 1
    leader.settle()
    assert (Item.objects.count(), IdempotencyKey.objects.count(), hooks) == (0, 0, [])


@pytest.mark.parametrize("takes_context", [False, True])
def test_a_direct_call_is_atomic(leader, declare, takes_context):
    def fail(context):
        Item.objects.create(name="nail")
        raise LookupError

    with pytest.raises(LookupError):
        declare(fail, takes_context=takes_context)(CommandContext(command="", term=1, log_time=1))
    assert not Item.objects.exists()


def test_a_proposal_inside_a_transaction_is_told_of_the_direct_call(leader):
    with transaction.atomic(), pytest.raises(InsideTransaction, match=r"admin's forms.*directly.*select_for_update"):
        add_item.propose(name="nail")


def test_hooks_run_after_the_caught_error_of_a_raw_statement_only_if_the_call_has_committed(leader, declare):
    """PostgreSQL rolls back after any error. Django would run the hooks all the same, for rows that do not exist."""
    hooks = []

    @declare
    def catch():
        Item.objects.create(name="nail")
        transaction.on_commit(lambda: hooks.append(1))
        with suppress(DatabaseError), connection.cursor() as cursor:
            cursor.execute("SELECT no_such_function()")

    catch.propose()
    leader.settle()
    assert (Item.objects.count(), hooks) == ((0, []) if connection.vendor == "postgresql" else (1, [1]))
