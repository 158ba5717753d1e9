"""ClientSession numbers the proposals of this process, and gives each caller its answer.

Sequence numbers begin at 1, and each is used for one proposal. Every proposal carries `acknowledged_below`, the lowest
sequence without a final answer. The cluster forgets the results below it.

A proposal without an answer in time is *in doubt*. Its sequence stays unacknowledged, so that its caller can ask for
the result later. This ends after a minute, or 1,024 proposals, whichever is later.

Rule: applied once.
"""

from __future__ import annotations

import bisect
import threading
import uuid
from collections import OrderedDict
from typing import Final

import msgspec

from raftlog.client.answer import Answer, Result
from raftlog.consensus.entries import COMMAND, OPEN_SESSION, client_payload, proposal_key
from raftlog.exceptions import NoLeader, Overloaded
from raftlog.runtime import clock, forks
from raftlog.runtime.ports import APPLIED, UNKNOWN, Outcome, Proposer
from raftlog.state_machine.failures import proposal_failure
from raftlog.state_machine.metadata.sessions import MAX_PROGRAM_BYTES, this_program

MAX_WINDOW: Final = 32_768  # sequences between the lowest without an answer and the next; below sessions.MAX_RESULTS
# Every node keeps all results from the oldest doubt on. Without a limit in time, one lost answer would cost each node
# MAX_WINDOW results.
DOUBT_SECONDS: Final = 60.0
DOUBT_WINDOW: Final = 1_024
MAX_LATE: Final = 1_024  # late answers that are kept
ANSWER_GRACE: Final = 1.0  # seconds that a caller waits beyond its time limit, so that the node can say what happened
ASK_INTERVAL: Final = 0.5  # seconds between two questions to a node that is still applying a committed entry
BUSY_NODE_TIMEOUT: Final = 30.0  # seconds for its answers after the first, since a long migration keeps it busy
NO_ANSWER: Final = msgspec.msgpack.encode(("OutcomeUnknown", "the node gave no answer in time"))

# Ids of the sessions that this process has made. Each ClientSession adds its own, which needs no lock.
_own_sessions: set[bytes] = set()
forks.in_child(_own_sessions.clear)


def is_own_session(session_id: bytes) -> bool:
    """Whether this process has opened the session."""
    return session_id in _own_sessions


class Pending(Answer[Outcome]):
    """An entry that was proposed under a sequence of a session. Its result is set with the lock of the session held."""

    __slots__ = ("sequence", "session")

    def __init__(self, session: ClientSession, sequence: int) -> None:
        super().__init__()
        self.session = session
        self.sequence = sequence


class ClientSession:
    """One session of this process. Thread-safe. A forked child makes its own."""

    def __init__(self, proposer: Proposer) -> None:
        self.proposer = proposer
        self.session_id = uuid.uuid4().bytes
        _own_sessions.add(self.session_id)
        # Protects the fields below, down to `late`. The proposer is called without it.
        self._lock = threading.Lock()
        self._next_sequence = 1  # always above all that were used
        # Sequence -> the proposal whose caller waits, in ascending order. None: reserved, and not proposed yet.
        self._waiting: OrderedDict[int, Pending | None] = OrderedDict()
        # Sequences in doubt, in ascending order, and since when. Changes: _begin_doubt(), _end_doubt().
        self._doubtful: list[int] = []
        self._doubtful_since: dict[int, float] = {}
        # Outcomes that came after their callers had given up, by sequence. Changes: _done(). Reading one needs no lock.
        self.late: OrderedDict[int, Outcome] = OrderedDict()
        # Held by the thread that opens the session, while it waits for the log.
        self._opening = threading.Lock()
        # Whether the log has opened the session. Changes: open(), once.
        self.is_open = False

    def wait(self, answer: Answer[Result], sequence: int, timeout: float, *, is_patient: bool) -> Result | None:
        """Wait for the answer to a proposal of this session. None: there was none in time.

        `is_patient`: if the entry is committed by then, keep waiting for as long as the node makes progress.
        """
        gives_up_at = clock.monotonic() + timeout + ANSWER_GRACE
        if is_patient and answer.wait(timeout) is None:
            key, patience = proposal_key(self.session_id, sequence), ANSWER_GRACE
            while answer.result is None and self.proposer.is_being_applied(key, patience):
                answer.wait(ASK_INTERVAL)
                gives_up_at, patience = clock.monotonic() + ANSWER_GRACE, BUSY_NODE_TIMEOUT
        return answer.result or answer.wait(gives_up_at - clock.monotonic())

    def open(self, timeout: float, *, is_patient: bool = False) -> None:
        """Open the session through the log, unless it is open. Blocks as wait() does.

        Raises NotProposed: no command was proposed.
        """
        if self.is_open:
            return
        deadline = clock.monotonic() + timeout
        failure = NoLeader(
            f"no session could be opened within {timeout:.3g} s; nothing was done. Try again, and see `raft status`"
        )
        while not self._opening.acquire(timeout=timeout):
            if not is_patient or not self.proposer.is_being_applied(proposal_key(self.session_id, 0), ANSWER_GRACE):
                raise failure
        try:
            if self.is_open:
                return
            answer: Answer[list[Outcome]] = Answer()
            payload = client_payload(OPEN_SESSION, self.session_id, 0, 0, this_program().encode()[:MAX_PROGRAM_BYTES])
            remaining = max(deadline - clock.monotonic(), 0.001)
            self.proposer.propose([payload], remaining, answer.set)
            outcomes = self.wait(answer, 0, remaining, is_patient=is_patient)
            if outcomes is None or outcomes[0].status == UNKNOWN:
                raise failure
            if outcomes[0].status != APPLIED:
                raise proposal_failure(outcomes[0])
            self.is_open = True
        finally:
            self._opening.release()

    def reserve(self) -> int:
        """A sequence for a later proposal. Pass it to submit() or to forget()."""
        with self._lock:
            sequence = self._take_sequence()
            self._waiting[sequence] = None
        return sequence

    def forget(self, sequence: int) -> None:
        """Nothing was or will be proposed under this sequence."""
        with self._lock:
            self._waiting.pop(sequence, None)

    def submit(self, body: bytes, timeout: float, kind: int = COMMAND, *, reserved: int = 0) -> Pending:
        """Propose an entry.

        Args:
            reserved: its sequence, from reserve(). 0: the next one.

        Raises Overloaded, and what Proposer.propose() raises: then nothing was proposed.
        """
        with self._lock:
            sequence = reserved or self._take_sequence()
            pending = self._waiting[sequence] = Pending(self, sequence)
            below = self._acknowledged_below()
        try:
            self.proposer.propose([client_payload(kind, self.session_id, sequence, below, body)], timeout, self._done)
        except BaseException:
            self.forget(sequence)
            raise
        return pending

    def give_up(self, pending: Pending) -> Outcome:
        """The caller waits no longer. Returns the outcome: UNKNOWN if none has come."""
        with self._lock:
            if pending.result is not None:
                return pending.result
            del self._waiting[pending.sequence]
            self._begin_doubt(pending.sequence)
            unknown = Outcome(proposal_key(self.session_id, pending.sequence), UNKNOWN, 0, NO_ANSWER)
            pending.set(unknown)
            return unknown

    def settled(self, sequence: int) -> None:
        """The caller knows the outcome of a proposal that was in doubt."""
        with self._lock:
            self._end_doubt(sequence)

    def _begin_doubt(self, sequence: int) -> None:
        """Note that nobody knows the outcome. Called with the lock held."""
        if sequence not in self._doubtful_since:
            self._doubtful_since[sequence] = clock.monotonic()
            bisect.insort(self._doubtful, sequence)

    def _end_doubt(self, sequence: int) -> bool:
        """Returns whether the sequence was in doubt. Called with the lock held."""
        if self._doubtful_since.pop(sequence, None) is None:
            return False
        del self._doubtful[bisect.bisect_left(self._doubtful, sequence)]
        return True

    def _done(self, outcomes: list[Outcome]) -> None:
        """The proposer has outcomes. Any thread."""
        with self._lock:
            for outcome in outcomes:
                sequence = int.from_bytes(outcome.key[16:24], "big")
                waiting = self._waiting.pop(sequence, None)
                if outcome.status == UNKNOWN:
                    self._begin_doubt(sequence)
                if waiting is not None:
                    waiting.set(outcome)
                elif outcome.status != UNKNOWN and self._end_doubt(sequence):
                    self.late[sequence] = outcome
                    if len(self.late) > MAX_LATE:
                        self.late.popitem(last=False)

    def _acknowledged_below(self) -> int:
        """The lowest sequence without a final answer. Called with the lock held."""
        return min(next(iter(self._waiting), self._next_sequence), *self._doubtful[:1], self._next_sequence)

    def _take_sequence(self) -> int:
        """The next sequence. The oldest doubts end, to bound the window. Called with the lock held. Raises Overloaded.

        An entry that is acknowledged is never applied later.
        """
        next_sequence = self._next_sequence + 1
        while self._doubtful:
            lowest = self._doubtful[0]
            window = next_sequence - lowest
            is_old = window > DOUBT_WINDOW and clock.monotonic() - self._doubtful_since[lowest] > DOUBT_SECONDS
            if not is_old and window <= MAX_WINDOW:
                break
            self._end_doubt(lowest)
        if self._waiting and next_sequence - next(iter(self._waiting)) > MAX_WINDOW:
            raise Overloaded(
                f"{len(self._waiting)} proposals of this process wait for an answer, the limit is {MAX_WINDOW} since "
                "the oldest of them; nothing was done. Propose fewer at a time"
            )
        self._next_sequence = next_sequence
        return next_sequence - 1
