"""The actor reaches the log with each command and each transaction, and a command's function and hooks."""

import asyncio

import pytest
from django.contrib.auth.models import AnonymousUser, User
from django.db import connection, transaction
from django.db.models import F

import raftlog
from raftlog import Actor
from raftlog.apply.transactions.write_set import FAST_PATH, actor_of, decode_outline
from raftlog.client.actor import current_actor
from raftlog.raft.consensus.entries import TRANSACTION
from tests.apply.warehouse.commands import add_item
from tests.apply.warehouse.models import Item
from tests.backends.sizes import low_thresholds
from tests.commands.conftest import declare, leader

__all__ = ["declare", "leader"]  # fixtures

ADA = Actor("7", "r1")


def last_transaction(node):
    return decode_outline([payload for payload in node.proposed if payload[0] == TRANSACTION][-1])


def test_a_block_names_a_user_or_a_key_and_inherits_the_request_id():
    with raftlog.actor(User(pk=7), "r1"):
        assert current_actor() == ADA
        with raftlog.actor(0):
            assert current_actor() == Actor("0", "r1")
        with raftlog.actor(AnonymousUser(), "r2"):
            assert current_actor() == Actor("", "r2")
        assert current_actor() == ADA
    assert current_actor() is None


@pytest.mark.parametrize("options", [{"user": "u" * 256}, {"request_id": "a\nb"}, {"request_id": "r" * 201}])
def test_text_that_is_too_long_or_not_printable_is_refused(options):
    with pytest.raises(ValueError, match=r"the limit is|printable"), raftlog.actor(**options):
        pass


def test_every_kind_of_transaction_carries_its_actor(leader):
    def in_a_block():
        with transaction.atomic():
            Item.objects.create(name="screw")

    writes = [
        raftlog.retry_on_conflict(lambda: Item.objects.create(name="nail")),
        in_a_block,
        lambda: Item.objects.update(stock=F("stock") + 1),
    ]
    flags = []
    for number, write in enumerate(writes):
        with raftlog.actor(number):
            write()
        assert last_transaction(leader).actor == Actor(str(number))
        flags.append(last_transaction(leader).flags)
    assert bool(flags[0] & FAST_PATH) == (connection.vendor == "sqlite")

    with low_thresholds(), raftlog.actor(7, "r1"), transaction.atomic():
        Item.objects.bulk_create(Item(name=f"bolt {number}") for number in range(50))
    assert last_transaction(leader).fragments is not None
    assert last_transaction(leader).actor == ADA
    Item.objects.create(name="nut")
    assert last_transaction(leader).actor is None


def test_a_command_and_its_hooks_act_for_the_caller(leader, declare):
    seen = []

    def note(context: raftlog.CommandContext) -> None:
        seen.append((context.actor, current_actor()))
        transaction.on_commit(lambda: seen.append(current_actor()))

    command = declare(note, takes_context=True)
    with raftlog.actor(7, "r1"):
        asyncio.run(command.apropose())
    leader.settle()
    outline = decode_outline(leader.worker.entries[-1])
    assert (outline.actor, actor_of(outline.group.calls[0])) == (None, ADA)
    command.propose()
    leader.settle()
    assert seen == [(ADA, ADA), ADA, (None, None), None]


def test_a_retry_with_another_actor_gets_the_result_of_its_idempotency_key(leader):
    keys = set()
    for request_id in ("r1", "r2"):
        with raftlog.actor(7, request_id):
            keys.add(add_item.using(idempotency_key="k").propose(name="nail"))
    assert keys == {Item.objects.get().pk}
