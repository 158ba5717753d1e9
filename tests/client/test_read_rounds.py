"""The reads of a process share questions to the node. A read never uses a question that was sent before it began."""

import asyncio
import queue
import threading

import pytest

from raftlog.client import read_rounds
from raftlog.client.read_rounds import ReadRounds
from raftlog.exceptions.database import ReadNotConfirmed
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.raft.server.ports import Proposer
from raftlog.utils import clock


class Node(Proposer):
    """A node that answers when the test calls answer()."""

    def __init__(self):
        self.asked = []
        self.unavailable = False

    def read(self, timeout, done):
        if self.unavailable:
            raise NodeUnavailable("the node is not there")
        self.asked.append((timeout, done))

    def answer(self, index, reason=""):
        self.asked.pop(0)[1](index, reason)


@pytest.fixture
def node():
    return Node()


def test_a_slow_answer_is_reported_and_still_awaited(node, monkeypatch):
    monkeypatch.setattr(read_rounds, "SLOW_READ", 0.0)
    assert ReadRounds(node).wait(5, on_slow=lambda: node.answer(7)).up_to == 7


def test_a_prompt_answer_is_not_reported_as_slow(node, monkeypatch):
    monkeypatch.setattr(node, "read", lambda timeout, done: done(7, ""))
    assert ReadRounds(node).wait(5, on_slow=pytest.fail).up_to == 7


def test_a_caller_behind_a_slow_question_does_not_wait_before_it_reports_that(node, monkeypatch):
    def answer_both():
        node.answer(7)
        node.answer(9)

    monkeypatch.setattr(read_rounds, "SLOW_READ", 3600.0)
    rounds = ReadRounds(node)
    rounds.ask(7200).as_of -= 3600
    assert rounds.wait(7200, on_slow=answer_both).up_to == 9


def test_a_caller_that_comes_during_a_question_gets_the_answer_to_the_next(node):
    rounds = ReadRounds(node)
    first = rounds.ask(5)
    began = clock.monotonic()
    second, third = rounds.ask(5), rounds.ask(5)
    assert len(node.asked) == 1
    node.answer(7)  # the second and third read began after this question, and need another one
    assert first.result.up_to == 7
    assert second.result is third.result is None
    assert rounds.newest.as_of <= began
    assert len(node.asked) == 1
    node.answer(9)
    assert second.result.up_to == third.result.up_to == rounds.newest.up_to == 9
    assert rounds.newest.as_of >= began
    assert node.asked == []


def test_all_callers_of_a_question_get_its_refusal_and_the_next_caller_asks_again(node):
    rounds = ReadRounds(node)
    rounds.ask(5)
    answers = [rounds.ask(5) for _ in range(2)]
    node.answer(3)
    node.answer(0, "no leader confirmed its leadership in time")
    assert [type(answer.result) for answer in answers] == [ReadNotConfirmed, ReadNotConfirmed]
    assert "no leader confirmed" in str(answers[0].result)
    assert rounds.newest.up_to == 3
    rounds.ask(5)
    assert len(node.asked) == 1


def test_a_question_gets_the_longest_timeout_of_its_callers(node):
    rounds = ReadRounds(node)
    for timeout in (1, 2, 30, 3):
        rounds.ask(timeout)
    node.answer(1)
    assert 29 < node.asked[0][0] <= 30


def test_a_node_that_never_answers_delays_no_caller_beyond_its_own_time_limit(node):
    rounds = ReadRounds(node)
    rounds.ask(0.001)
    rounds._in_flight.deadline = clock.monotonic() - read_rounds.ANSWER_GRACE
    with pytest.raises(ReadNotConfirmed, match=r"confirmed nothing within 0\.01 s"):
        rounds.wait(0.01)
    assert len(node.asked) == 2  # the first question has no answer in time, and a second one was sent
    node.answer(5)  # the first question's late answer: still true
    assert len(node.asked) == 1
    assert rounds.newest.up_to == 5


def test_a_read_without_a_node_is_not_confirmed(node):
    node.unavailable = True
    rounds = ReadRounds(node)
    for _ in range(2):
        with pytest.raises(ReadNotConfirmed, match="not there"):
            rounds.wait(5)


async def until(condition):
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0.001)


def test_a_read_that_has_to_connect_does_not_block_the_event_loop():
    connected = threading.Event()

    class Stopped(Proposer):
        def read(self, timeout, done):
            connected.wait(10)
            raise NodeUnavailable("no answer within the time")

    async def read():
        with pytest.raises(ReadNotConfirmed, match=r"within 0\.01 s"):
            await ReadRounds(Stopped()).wait_async(0.01)
        assert not connected.is_set()
        connected.set()

    asyncio.run(read())


def test_a_refresh_that_has_to_connect_does_not_block_its_caller(node):
    senders = queue.SimpleQueue()
    node.may_block = lambda: True
    node.read = lambda timeout, done: senders.put(threading.current_thread())
    ReadRounds(node).refresh(5)
    assert senders.get(timeout=60) is not threading.current_thread()


def test_asynchronous_callers_do_not_block_the_event_loop(node):
    rounds = ReadRounds(node)

    async def read_twice():
        first = asyncio.create_task(rounds.wait_async(5))
        await until(lambda: node.asked)
        second = asyncio.create_task(rounds.wait_async(5))
        await until(lambda: rounds._next)
        node.answer(1)
        node.answer(2)
        with pytest.raises(ReadNotConfirmed):
            await rounds.wait_async(0.01)
        return await first, await second

    assert [confirmed.up_to for confirmed in asyncio.run(read_twice())] == [1, 2]


def test_many_threads_share_few_questions():
    class Counting(Node):
        committed = count = 0

        def read(self, timeout, done):
            self.count += 1
            index = Counting.committed
            threading.Timer(0.002, done, [index, ""]).start()

    node = Counting()
    rounds, stale = ReadRounds(node), []

    def read():
        for _ in range(20):
            Counting.committed = before = Counting.committed + 1
            if rounds.wait(10).up_to < before:
                stale.append(before)

    threads = [threading.Thread(target=read) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert stale == []
    assert node.count < 8 * 20
