"""A command's `on_commit()` hooks run once, after its commit, and hold up only its caller."""

import asyncio
import sys
import threading

import pytest
from django.db import transaction

from raftlog.client import propose
from raftlog.commands.running import hooks
from raftlog.commands.running.hooks import Hook, HookThreads
from raftlog.exceptions import CommandFailed
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item
from tests.waiting import wait_until


@pytest.fixture
def long_wait(monkeypatch):
    """A caller that waits in vain makes its test time out."""
    monkeypatch.setattr(propose, "HOOKS_TIMEOUT", 3600)


@pytest.fixture(params=["propose", "apropose"])
def call(request):
    if request.param == "propose":
        return lambda command: command.propose()
    return lambda command: asyncio.run(command.apropose())


@pytest.fixture
def hanging(node, declare):
    """A command that returns 7, and whose hook runs until the end of the test."""
    released = threading.Event()
    yield declare(lambda: transaction.on_commit(released.wait) or 7)
    released.set()


def test_only_the_hooks_of_calls_that_have_committed_run_and_they_see_the_rows(caller, declare):
    seen = []

    @declare
    def add(name: str, stock: int):
        transaction.on_commit(lambda: seen.append((name, Item.objects.filter(name=name).exists())))
        Item.objects.create(name=name, stock=stock)

    calls = [caller.call(add, name=name, stock=stock) for name, stock in [("a", 1), ("fails", -1), ("b", 1)]]
    assert caller.together(*calls) == [None, "IntegrityError", None]
    assert sorted(seen) == [("a", True), ("b", True)]


def test_a_hook_may_write_and_propose(leader, declare):
    @declare
    def add():
        transaction.on_commit(lambda: Item.objects.create(name="written"))
        transaction.on_commit(lambda: commands.add_item.propose(name="proposed"))

    add.propose()
    leader.settle()
    assert sorted(Item.objects.values_list("name", flat=True)) == ["proposed", "written"]


@pytest.mark.parametrize("failing", [lambda: 1 / 0, sys.exit], ids=["exception", "exit"])
def test_a_hook_that_fails_is_logged_and_the_next_one_runs(node, declare, caplog, failing):
    seen = []

    @declare
    def notify():
        transaction.on_commit(failing)
        transaction.on_commit(lambda: seen.append(1))

    notify.propose()
    node.settle()
    assert seen == [1]
    assert f"an on_commit() hook of the command {notify.name!r} failed" in caplog.text


def test_a_hook_that_hangs_delays_no_command_query_or_other_hook(nails, declare):
    released, has_run = threading.Event(), threading.Event()
    try:
        declare(lambda: transaction.on_commit(released.wait)).propose()
        assert commands.take.propose(name="nail", quantity=1) == Item.objects.get().stock == 99
        declare(lambda: transaction.on_commit(has_run.set)).propose()
        assert has_run.wait(30)
    finally:
        released.set()


def test_hooks_beyond_the_limit_of_threads_wait_and_are_not_lost(monkeypatch):
    monkeypatch.setattr(hooks, "MAX_THREADS", 1)
    threads, released, seen = HookThreads(), threading.Event(), []
    threads.submit([Hook("first", released.wait)])
    threads.submit([Hook("second", lambda: seen.append(1))])
    assert (threads.wait(0.05), seen) == (False, [])
    released.set()
    assert (threads.wait(30), seen) == (True, [1])


def test_the_caller_waits_for_all_its_hooks(leader, declare, long_wait, call):
    seen = []

    @declare
    def notify():
        transaction.on_commit(lambda: wait_until(lambda: leader.watched))
        transaction.on_commit(lambda: 1 / 0)
        transaction.on_commit(lambda: seen.append(Item.objects.create(name="written").name))
        return 7

    assert (call(notify), seen) == (7, ["written"])


def test_the_caller_gets_its_result_if_the_workers_message_is_lost(node, declare, monkeypatch, call):
    monkeypatch.setattr(propose, "HOOKS_TIMEOUT", 0.01)
    node.note_hooks_ended = lambda key: None
    assert call(declare(lambda: transaction.on_commit(int) or 7)) == 7
    assert len(node.watched) == 1


def test_the_callers_timeout_ends_the_wait_with_the_result(hanging, long_wait, call):
    assert call(hanging.using(timeout=0.5)) == 7


def test_the_caller_does_not_wait_if_no_thread_is_free(hanging, long_wait, monkeypatch):
    monkeypatch.setattr(hooks, "MAX_THREADS", 1)
    hanging.using(timeout=0.5).propose()
    assert hanging.propose() == 7


def test_a_hook_does_not_wait_for_the_hooks_of_what_it_proposes(hanging, declare, long_wait, call):
    seen = []
    declare(lambda: transaction.on_commit(lambda: seen.append(call(hanging)))).propose()
    assert seen == [7]


def test_a_failure_a_repeat_and_a_call_without_hooks_cause_no_message(leader, declare):
    keyed = declare(lambda: transaction.on_commit(int)).using(idempotency_key="k")
    keyed.propose()
    leader.watched = messages = []
    leader.note_hooks_ended = messages.append
    keyed.propose()
    declare(lambda: None).propose()
    with pytest.raises(CommandFailed):
        declare(lambda: transaction.on_commit(int) or 1 / 0).propose()
    leader.settle()
    assert messages == []


def test_a_call_that_is_sent_again_has_no_hooks_to_wait_for(caller, declare):
    payload = caller.call(declare(lambda: transaction.on_commit(int)))
    assert [caller.outcomes(payload)[0].has_hooks for _ in range(2)] == [True, False]


def test_the_log_omits_the_message_of_a_hooks_exception(node, declare, caplog):
    declare(lambda address: transaction.on_commit(lambda: int(address))).propose("ada" + "@example.com")
    node.settle()
    assert "ValueError" in caplog.text
    assert "ada@example.com" not in caplog.text
