"""ReadRounds asks the node whether this host's database is up to date, once for many linearizable reads.

A question (ports.Proposer.read: ReadIndex, dissertation §6.4) proves that this host's database holds everything that
was committed when the question was sent. It proves nothing about later commits. So a caller never joins a question
that is already under way: it waits for the next one, together with all others that came meanwhile.
"""

from __future__ import annotations

import asyncio
import threading
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple

from raftlog.client import propose
from raftlog.client.answer import Answer
from raftlog.exceptions import NodeUnavailable, ReadNotConfirmed
from raftlog.runtime import clock, forks
from raftlog.runtime.ports import Proposer

ANSWER_GRACE: Final = 1.0  # seconds that a question may take beyond its time limit before another one is sent


class Confirmed(NamedTuple):
    """This host's database has applied `up_to`: all that was committed at `as_of` (clock.monotonic())."""

    up_to: int
    as_of: float


class _Question(Answer[Confirmed | Exception]):
    """One question to the node, and its answer. The lock of ReadRounds protects the fields."""

    def __init__(self) -> None:
        super().__init__()
        # When it was sent; 0.0: it was not sent yet.
        self.as_of = 0.0
        # Until when the most patient of its callers waits.
        self.deadline = 0.0


class ReadRounds:
    """One for each process and proposer. Thread-safe."""

    def __init__(self, proposer: Proposer) -> None:
        self.proposer = proposer
        # The newest answer, which max_staleness() uses. None: there is none yet. Changes: _end(), with the lock held.
        self.newest: Confirmed | None = None
        # Protects the fields below. The proposer is called without it.
        self._lock = threading.Lock()
        # The question that was sent last. None: it was answered, or none was sent yet.
        self._under_way: _Question | None = None
        # The question of callers that came while another one was under way. None: there are none.
        self._next: _Question | None = None

    def ask(self, timeout: float) -> Answer[Confirmed | Exception]:
        """The next confirmation, or the reason why there is none. If the node does not answer, it may never be set."""
        question, is_to_send = self._join(timeout)
        if is_to_send:
            self._send(question)
        return question

    def wait(self, timeout: float) -> Confirmed:
        """As ask(), and waits for the answer. Raises ReadNotConfirmed, NodeUnavailable."""
        return _result(self.ask(timeout).wait(timeout), timeout)

    async def wait_async(self, timeout: float) -> Confirmed:
        """As wait(), without blocking the event loop."""
        question, is_to_send = self._join(timeout)
        if is_to_send:  # in a thread: sending may have to connect, which takes seconds if the node hangs
            asyncio.get_running_loop().run_in_executor(None, self._send, question)
        return _result(await question.wait_async(timeout), timeout)

    def refresh(self, timeout: float) -> None:
        """Ask for a newer `newest`, unless a question is under way. Does not wait, so an event loop may call it."""
        with self._lock:
            if self._is_under_way():
                return
        question, is_to_send = self._join(timeout)
        if is_to_send and getattr(self.proposer, "may_block", bool)():
            threading.Thread(target=self._send, args=(question,), name="raftlog-read-refresh", daemon=True).start()
        elif is_to_send:
            self._send(question)

    def _join(self, timeout: float) -> tuple[_Question, bool]:
        """The next question, and whether the caller has to send it."""
        with self._lock:
            question = self._next = self._next or _Question()
            question.deadline = max(question.deadline, clock.monotonic() + timeout)
            if self._is_under_way():
                return question, False
            self._begin(question)
            return question, True

    def _is_under_way(self) -> bool:
        """Whether a question awaits its answer. An overdue one does not count. Called with the lock held."""
        return self._under_way is not None and clock.monotonic() < self._under_way.deadline + ANSWER_GRACE

    def _begin(self, question: _Question) -> None:
        """Note that the question is being sent: no more callers may join it. Called with the lock held."""
        self._under_way, self._next = question, None
        question.as_of = clock.monotonic()

    def _send(self, question: _Question | None) -> None:
        """Send a question, and the following ones if the node refuses at once. None: there is nothing to send."""
        while question is not None:
            try:
                self.proposer.read(max(question.deadline - question.as_of, 0.001), partial(self._answered, question))
                return
            except NodeUnavailable as error:
                question = self._end(question, error)

    def _answered(self, question: _Question, index: int, reason: str) -> None:
        """The proposer's callback. `index` 0: nothing was confirmed, and `reason` says why."""
        self._send(self._end(question, Confirmed(index, question.as_of) if index else not_confirmed(reason)))

    def _end(self, question: _Question, answer: Confirmed | Exception) -> _Question | None:
        """Give the callers their answer. Returns the question to send next."""
        following = None
        with self._lock:
            if isinstance(answer, Confirmed) and (self.newest is None or answer.as_of > self.newest.as_of):
                self.newest = answer
            if self._under_way is question:  # otherwise it was overdue, and another one was sent
                self._under_way = None
                following = self._next
                if following is not None:
                    self._begin(following)
        question.set(answer)
        return following


def not_confirmed(reason: str) -> ReadNotConfirmed:
    return ReadNotConfirmed(
        f"{reason}; nothing was read. Try again, or read this host's database as it stands, without the guarantee"
    )


def _result(answer: Confirmed | Exception | None, timeout: float) -> Confirmed:
    if answer is None:
        raise not_confirmed(f"this host's node confirmed nothing within {timeout:.3g} s")
    if isinstance(answer, Exception):
        # A copy for each caller: an exception holds the traceback of the caller that raises it.
        raise type(answer)(*answer.args)
    return answer


# Keeps the ReadRounds of the newest proposer. Threads that race for the first may get one each, which costs a question.
_rounds_of = lru_cache(maxsize=1)(ReadRounds)
# A forked child begins without questions, since the parent gets the answers to its own.
forks.in_child(_rounds_of.cache_clear)


def current_rounds() -> ReadRounds:
    """The ReadRounds of this process. Raises NodeUnavailable if 'raftlog' is not in INSTALLED_APPS."""
    proposer: Any = propose.current_session().proposer
    # Tests may have several hosts in one process (raftlog.testing.cluster). Each confirms its own reads.
    return _rounds_of(getattr(proposer, "of_this_thread", proposer))
