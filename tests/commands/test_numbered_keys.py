"""A request's call keeps its number across retries, and no other call gets that number."""

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

import raftlog
from raftlog.client.propose import EntryProposal
from raftlog.commands.numbered_keys import NumberedKeys
from raftlog.models import IdempotencyKey
from raftlog.raft.consensus.entries import format_proposal_id
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item


@pytest.fixture(params=["sync", "async"])
def take(request, leader):
    """Takes from a stock of ten, and returns what is left."""
    commands.add_item.propose(name="nail", stock=10)

    def call(quantity, **options):
        command = commands.take.using(timeout=60, **options)
        propose = command.propose if request.param == "sync" else async_to_sync(command.apropose)
        return propose(name="nail", quantity=quantity)

    return call


def one_run():
    return NumberedKeys("ann", "r").in_use()


def test_a_retry_keeps_its_number_even_after_another_call(take, monkeypatch):
    def refuse(entry):
        raise raftlog.exceptions.NotProposed("no leader")

    with one_run():
        with monkeypatch.context() as patched:
            patched.setattr(EntryProposal, "_submit", refuse)
            with pytest.raises(raftlog.exceptions.RetryableError):
                take(1)
        assert [take(2), take(1), take(1)] == [8, 7, 6]
    with one_run():
        assert [take(1), take(2), take(1)] == [7, 8, 6]


@pytest.mark.parametrize("way", ["arguments", "proposal_id", "outcome"])
def test_an_unknown_outcome_takes_one_number_however_it_is_resolved(take, monkeypatch, way):
    def lose_answer(outcome, numbered):
        raise raftlog.exceptions.OutcomeUnknown("no answer", format_proposal_id(outcome.key))

    with one_run():
        with monkeypatch.context() as patched:
            patched.setattr("raftlog.commands.propose._deliver", lose_answer)
            with pytest.raises(raftlog.exceptions.OutcomeUnknown) as unknown:
                take(1)
        if way == "outcome":
            assert raftlog.outcome(unknown.value.proposal_id) == 9
        else:
            assert take(1, proposal_id=unknown.value.proposal_id if way == "proposal_id" else "") == 9
        assert take(1) == 8
    assert sorted(IdempotencyKey.objects.values_list("key", flat=True)) == ["r/1", "r/2"]


def test_the_retry_of_a_failed_call_is_not_run_by_a_repeat(take):
    with one_run():
        with pytest.raises(commands.OutOfStock):
            take(20)
        Item.objects.update(stock=50)
        assert take(20) == 30
    with one_run():
        assert take(20) == 30


def test_equal_calls_at_the_same_time_have_their_own_numbers():
    keys = NumberedKeys("ann", "r")
    with keys.attempt(b"same", "") as first, keys.attempt(b"same", "") as second:
        assert (first.name.key, second.name.key) == ("r/1", "r/2")


def test_a_call_inside_a_transaction_is_refused(take):
    with transaction.atomic(), pytest.raises(raftlog.exceptions.InsideTransaction):
        take(1)
    assert Item.objects.get().stock == 10
