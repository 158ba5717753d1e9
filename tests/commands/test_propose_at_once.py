"""Threads, asynchronous tasks and forked children propose at the same time, and each gets its own result."""

import asyncio
import os
import threading

import pytest

from raftlog.client import propose
from raftlog.exceptions import OutcomeUnknown
from raftlog.raft.consensus.entries import client_header
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item
from tests.commands.warehouse_state import is_command


def test_threads_share_a_session(nails):
    results = []

    def work():
        for _ in range(5):
            results.append(commands.take.propose(name="nail", quantity=1))

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert sorted(results) == list(range(60, 100))


def test_an_asynchronous_proposal_does_not_block_the_event_loop(nails):
    async def main():
        ticks = 0
        nails.hold = True

        async def tick():
            nonlocal ticks
            while nails.hold:
                ticks += 1
                if ticks == 5:
                    nails.release()
                await asyncio.sleep(0)

        first, second, _ = await asyncio.gather(
            commands.take.apropose(name="nail", quantity=1), commands.take.apropose(name="nail", quantity=1), tick()
        )
        with pytest.raises(commands.OutOfStock):
            await commands.take.apropose(name="nail", quantity=1000)
        return sorted([first, second]), ticks

    propose.set_proposer_factory(lambda: nails)  # a session that is not open yet
    results, ticks = asyncio.run(main_with_open(main, nails))
    assert results == [98, 99]
    assert ticks >= 5


async def main_with_open(main, node):
    """Run `main` once the session is open."""
    await commands.get_or_add.apropose(name="opens the session")
    return await main()


def test_an_asynchronous_proposal_can_time_out_and_be_made_again(nails):
    async def main():
        nails.lose_answer = is_command
        with pytest.raises(OutcomeUnknown) as caught:
            await commands.take.using(timeout=0.05).apropose(name="nail", quantity=1)
        nails.lose_answer = lambda payloads: False
        again = commands.take.using(proposal_id=caught.value.proposal_id)
        return await again.apropose(name="nail", quantity=1)

    assert asyncio.run(main()) == 99


@pytest.fixture
def connecting(nails, monkeypatch):
    """Each proposal waits until the test sets an event, which it does from the event loop.

    Returns the threads in which proposals have waited, and the event.
    """
    threads, turned, propose_now = [], threading.Event(), nails.propose

    def connect_and_propose(payloads, timeout, done):
        threads.append(threading.current_thread())
        assert turned.wait(20), "the event loop stood still"
        propose_now(payloads, timeout, done)

    asyncio.run(main_with_open(lambda: asyncio.sleep(0), nails))
    monkeypatch.setattr(nails, "propose", connect_and_propose)
    monkeypatch.setattr(nails, "may_block", lambda: True)
    return threads, turned


def test_a_proposal_that_has_to_connect_does_not_block_the_event_loop(nails, connecting):
    threads, turned = connecting

    async def main():
        task = asyncio.create_task(commands.take.apropose(name="nail", quantity=1))
        while not threads:
            await asyncio.sleep(0)
        turned.set()
        return await task

    assert asyncio.run(main()) == 99
    assert threading.current_thread() not in threads


def test_a_proposal_that_is_cancelled_while_it_connects_is_still_applied(nails, connecting):
    threads, turned = connecting

    async def main():
        task = asyncio.create_task(commands.take.apropose(name="nail", quantity=1))
        while not threads:
            await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        turned.set()

    asyncio.run(main())
    nails.settle()
    assert Item.objects.get(name="nail").stock == 99
    assert not propose._process.session._doubtful
    assert not propose._process.session._waiting


def test_a_cancelled_proposal_is_left_in_doubt(nails):
    async def main():
        nails.hold = True
        task = asyncio.create_task(commands.take.apropose(name="nail", quantity=1))
        while not nails.held:
            await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())
    assert list(propose._process.session._doubtful) == [2]
    nails.release()
    nails.settle()
    assert not propose._process.session._doubtful


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork on this system")
def test_a_forked_child_has_a_session_of_its_own(nails):
    assert propose._process.session is not None
    child = os.fork()
    if not child:
        os._exit(propose._process.session is not None)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    propose._process.forked()
    assert commands.take.propose(name="nail", quantity=1) == 99
    assert len({client_header(payload).session for payload in nails.proposed}) == 2
