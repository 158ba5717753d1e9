"""ClientSession numbers this process's proposals and delivers each answer to its caller.

Sequence numbers start at 1, and each identifies one proposal. Every proposal carries `acknowledged_below`, the lowest
sequence number without a final answer, and the cluster discards the results below that number.

A proposal that times out is *in doubt*. Such a proposal stays unacknowledged so that its caller can look up the result
later, for one minute or 1,024 proposals, whichever is longer.

Rule: applied once.
"""

import bisect
import threading
import uuid
from collections import OrderedDict
from typing import Final

import msgspec

from raftlog.apply.metadata.sessions import MAX_PROGRAM_BYTES, this_program
from raftlog.client.answer import PendingAnswer
from raftlog.client.refusals import proposal_failure
from raftlog.exceptions import Overloaded
from raftlog.exceptions.proposals import NoLeader
from raftlog.raft.consensus.entries import COMMAND, OPEN_SESSION, client_payload, proposal_key
from raftlog.raft.server.ports import APPLIED, UNKNOWN, Outcome, Proposer
from raftlog.utils import clock, forks

MAX_WINDOW: Final = 32_768  # span from the lowest unanswered sequence number to the next; below sessions.MAX_RESULTS
# Every node keeps all results since the oldest proposal in doubt. Without a time limit, one lost answer would cost each
# node MAX_WINDOW results.
DOUBT_SECONDS: Final = 60.0
DOUBT_WINDOW: Final = 1_024
MAX_LATE: Final = 1_024  # late answers to keep
ANSWER_GRACE: Final = 1.0  # seconds that a caller waits beyond its timeout, so that the node can report what happened
ASK_INTERVAL: Final = 0.5  # seconds between polls of a node that is still applying a committed entry
BUSY_NODE_TIMEOUT: Final = 30.0  # seconds for each poll after the first, because a long migration keeps the node busy
NO_ANSWER: Final = msgspec.msgpack.encode(("OutcomeUnknown", "the node did not answer in time"))

# The IDs of this process's sessions. Each ClientSession adds its own, which needs no lock.
_own_sessions: set[bytes] = set()
forks.in_child(_own_sessions.clear)


def is_own_session(session_id: bytes) -> bool:
    """Return whether this process opened the client session."""
    return session_id in _own_sessions


class Pending(PendingAnswer[Outcome]):
    """A proposed entry and its sequence number. The result is set with the session's lock held."""

    def __init__(self, session: ClientSession, sequence: int) -> None:
        super().__init__()
        self.session = session
        self.sequence = sequence


class ClientSession:
    """One session of this process. Thread-safe. A forked child creates its own."""

    def __init__(self, proposer: Proposer) -> None:
        self.proposer = proposer
        self.session_id = uuid.uuid4().bytes
        _own_sessions.add(self.session_id)
        # Protects the fields below, down to `late`. The proposer is called without this lock.
        self._lock = threading.Lock()
        self._next_sequence = 1  # above all that have been used
        # Sequence -> the proposal that a caller is waiting for, or None if the number is only reserved. In ascending
        # order.
        self._waiting: OrderedDict[int, Pending | None] = OrderedDict()
        # The sequence numbers in doubt, in ascending order, and since when.
        self._doubtful: list[int] = []
        self._doubtful_since: dict[int, float] = {}
        # Sequence -> an outcome that arrived after its caller had given up. Reading one needs no lock.
        self.late: OrderedDict[int, Outcome] = OrderedDict()
        # Held by the thread that opens the session, while it waits for the log.
        self._opening = threading.Lock()
        # Whether the entry that opens the session has been applied. Set once, by open().
        self.is_open = False
        self.used_at = clock.monotonic()  # when the session last proposed

    def wait[Result](
        self, answer: PendingAnswer[Result], sequence: int, timeout: float, *, waits_for_progress: bool
    ) -> Result | None:
        """Wait for the answer to one of this session's proposals. Return None on timeout.

        With `waits_for_progress`, a committed entry is awaited for as long as the node makes progress.
        """
        gives_up_at = clock.monotonic() + timeout + ANSWER_GRACE
        if waits_for_progress and answer.wait(timeout) is None:
            key, poll_timeout = proposal_key(self.session_id, sequence), ANSWER_GRACE
            while answer.result is None and self.proposer.is_being_applied(key, poll_timeout):
                answer.wait(ASK_INTERVAL)
                gives_up_at, poll_timeout = clock.monotonic() + ANSWER_GRACE, BUSY_NODE_TIMEOUT
        return answer.result or answer.wait(gives_up_at - clock.monotonic())

    def open(self, timeout: float, *, waits_for_progress: bool = False) -> None:
        """Open the session through the log unless it is already open. Blocks like wait().

        Raises NotProposed, because the caller's command has not been proposed at this point.
        """
        if self.is_open:
            return
        deadline = clock.monotonic() + timeout
        failure = NoLeader(
            f"no client session could be opened within {timeout:.3g} s; nothing was done. "
            "Try again, and see `raft status`"
        )
        while not self._opening.acquire(timeout=timeout):
            if not waits_for_progress or not self.proposer.is_being_applied(
                proposal_key(self.session_id, 0), ANSWER_GRACE
            ):
                raise failure
        try:
            if self.is_open:
                return
            answer: PendingAnswer[list[Outcome]] = PendingAnswer()
            payload = client_payload(OPEN_SESSION, self.session_id, 0, 0, this_program().encode()[:MAX_PROGRAM_BYTES])
            remaining = max(deadline - clock.monotonic(), 0.001)
            self.proposer.propose([payload], remaining, answer.set)
            outcomes = self.wait(answer, 0, remaining, waits_for_progress=waits_for_progress)
            if outcomes is None or outcomes[0].status == UNKNOWN:
                raise failure
            if outcomes[0].status != APPLIED:
                raise proposal_failure(outcomes[0])
            self.is_open = True
        finally:
            self._opening.release()

    def reserve(self) -> int:
        """Reserve a sequence number for a later proposal. Pass the number to submit() or forget()."""
        with self._lock:
            sequence = self._take_sequence()
            self._waiting[sequence] = None
        return sequence

    def forget(self, sequence: int) -> None:
        """Release a sequence number that was not and will not be used."""
        with self._lock:
            self._waiting.pop(sequence, None)

    def submit(self, body: bytes, timeout: float, kind: int = COMMAND, *, reserved: int = 0) -> Pending:
        """Propose an entry with the sequence number `reserved`, or with the next one if that is 0.

        Raises Overloaded and whatever Proposer.propose() raises, in which case nothing was proposed.
        """
        sequence = reserved
        try:  # a signal handler may raise too, and a number that stayed in use would stop the window
            with self._lock:
                sequence = reserved or self._take_sequence()
                pending = self._waiting[sequence] = Pending(self, sequence)
                below = self._acknowledged_below()
                self.used_at = clock.monotonic()
            self.proposer.propose([client_payload(kind, self.session_id, sequence, below, body)], timeout, self._done)
        except BaseException:
            self.forget(sequence)
            raise
        return pending

    def give_up(self, pending: Pending) -> Outcome:
        """Stop waiting and return the outcome, which is UNKNOWN if none has arrived."""
        with self._lock:
            if pending.result is not None:
                return pending.result
            del self._waiting[pending.sequence]
            self._begin_doubt(pending.sequence)
            unknown = Outcome(proposal_key(self.session_id, pending.sequence), UNKNOWN, 0, NO_ANSWER)
            pending.set(unknown)
            return unknown

    def mark_resolved(self, sequence: int) -> None:
        """Record that the caller has learned the outcome of a proposal that was in doubt."""
        with self._lock:
            self._end_doubt(sequence)

    def _begin_doubt(self, sequence: int) -> None:
        """Mark the proposal as in doubt. Called with the lock held."""
        if sequence not in self._doubtful_since:
            self._doubtful_since[sequence] = clock.monotonic()
            bisect.insort(self._doubtful, sequence)

    def _end_doubt(self, sequence: int) -> bool:
        """Clear the mark and return whether the proposal was in doubt. Called with the lock held."""
        if self._doubtful_since.pop(sequence, None) is None:
            return False
        del self._doubtful[bisect.bisect_left(self._doubtful, sequence)]
        return True

    def _done(self, outcomes: list[Outcome]) -> None:
        """Deliver each outcome to its waiting caller, or keep it as a late answer.

        This is the proposer's callback, which may run in any thread.
        """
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
        """Return the lowest sequence number without a final answer. Called with the lock held."""
        return min(next(iter(self._waiting), self._next_sequence), *self._doubtful[:1], self._next_sequence)

    def _take_sequence(self) -> int:
        """Return the next sequence number. Called with the lock held. Raises Overloaded.

        To bound the window, this acknowledges the oldest proposals in doubt, which can then never be applied.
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
                f"{len(self._waiting)} proposals of this process are pending, and at most {MAX_WINDOW} may follow the "
                "oldest one; nothing was done. Propose fewer at a time"
            )
        self._next_sequence = next_sequence
        return next_sequence - 1
