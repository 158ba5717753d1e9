"""A command's `on_commit()` hooks run once, after its commit, and hold up nothing."""

import sys
import threading

import pytest
from django.db import transaction

from raftlog.commands import hooks
from raftlog.commands.hooks import Hook, HookThreads
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item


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
