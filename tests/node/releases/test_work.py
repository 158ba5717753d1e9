"""A node sees its host's transactions, and can hold back new ones (rule: held work)."""

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftlog.client import holds
from raftlog.client.open_work import delay_shutdown, own_data_dir
from raftlog.node.releases.work import HasEarlierWork, HoldWork, HostWork, end_hold
from raftlog.raft.log.markers import HOLD, OPEN_WORK, TRANSACTIONS, mark
from raftlog.raft.server.node_request import answer_locally
from raftlog.utils import clock


@pytest.fixture
def ask(settings, tmp_path):
    settings.RAFTLOG = {"DATA_DIR": tmp_path}
    own_data_dir.cache_clear()
    mark(tmp_path, TRANSACTIONS)
    mark(tmp_path, OPEN_WORK)
    handlers = HostWork("a", tmp_path, on_death=print).handlers()
    yield lambda request: answer_locally(handlers, request)
    own_data_dir.cache_clear()


def in_thread(function, name="application"):
    with ThreadPoolExecutor(thread_name_prefix=name) as pool:
        return pool.submit(function).result()


def test_the_open_transactions_are_waited_for_without_the_later_ones_and_without_a_hold(ask):
    earlier = in_thread(holds.open_transaction)
    assert not ask(HasEarlierWork())
    assert ask(HasEarlierWork(as_of_now=True))
    later = in_thread(holds.open_transaction)
    assert ask(HasEarlierWork(as_of_now=True))
    earlier.end()
    assert not ask(HasEarlierWork())
    assert ask(HoldWork("a", 5))
    later.end()
    assert not ask(HoldWork("a", 5))


def test_a_hold_sees_an_earlier_transaction_but_no_lock(ask):
    earlier = in_thread(holds.open_transaction)
    ask(HasEarlierWork(as_of_now=True))
    assert ask(HoldWork("a", 5))
    earlier.end()
    with delay_shutdown():
        assert not ask(HoldWork("a", 5))


def test_a_new_transaction_waits_unseen_until_every_sender_has_ended_its_hold(ask, monkeypatch):
    ends = iter("ab")

    def sleep(seconds):
        assert not ask(HoldWork("c", 0))
        ask(HoldWork(next(ends), 0))

    ask(HoldWork("a", 5))
    ask(HoldWork("b", 5))
    monkeypatch.setattr(holds.clock, "sleep", lambda seconds: threading.current_thread().name == "held" and sleep(0))
    monkeypatch.setattr(threading.current_thread(), "name", "held")
    work = holds.open_transaction()
    assert (work.is_shown, next(ends, None)) == (True, None)
    work.end()


def test_an_asynchronous_caller_waits_without_blocking_its_loop(ask):
    async def main():
        waiting = asyncio.create_task(holds.await_while_held())
        await asyncio.sleep(0)
        assert not waiting.done()
        ask(HoldWork("a", 0))
        await waiting

    ask(HoldWork("a", 10))
    asyncio.run(main())


def test_work_that_the_node_waits_for_is_not_held(ask):
    outer = holds.open_transaction()
    ask(HoldWork("a", 10))
    assert in_thread(holds.is_held)
    assert not in_thread(holds.is_held, name="raftlog-a-commands-hooks")
    holds.open_transaction().end()  # as on a second alias
    assert not holds.is_held()
    outer.end()
    assert holds.is_held()


def test_a_hold_that_has_ended_is_remembered_and_a_later_start_does_not_renew_it(ask, tmp_path):
    assert not holds.was_held_within(60)
    ask(HoldWork("a", 10))
    ask(HoldWork("a", 0))
    assert holds.was_held_within(60)
    assert not holds.is_held()
    os.utime(tmp_path / HOLD, (0, 0))
    end_hold(tmp_path)
    assert not holds.was_held_within(60)


@pytest.mark.parametrize("seconds_left", [-1, 3600])
def test_a_hold_that_has_lapsed_or_has_outlived_a_step_of_the_clock_holds_nobody(ask, tmp_path, seconds_left):
    ask(HoldWork("a", 10))
    until = clock.wall_microseconds() / 1e6 + seconds_left
    os.utime(tmp_path / HOLD, (until, until))
    assert not holds.is_held()
