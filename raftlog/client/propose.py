"""Proposes entries from any process, in that process's client session, and waits for their outcomes.

Proposals go directly to the node if it runs in this process, and otherwise through a client to the host's node.
"""

import asyncio
import contextlib
import functools
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Final, NoReturn, Protocol

from raftlog.apply.failures import SESSION_EXPIRED
from raftlog.apply.metadata.sessions import SESSION_TTL
from raftlog.apply.transactions.write_set import CallRecord
from raftlog.client.answer import PendingAnswer
from raftlog.client.holds import was_held_within
from raftlog.client.refusals import refusal_of
from raftlog.client.session import ANSWER_GRACE, ClientSession, Pending
from raftlog.client.waits import Wait, WaitEvent
from raftlog.conf import current_settings
from raftlog.django_internals.testing import is_testing
from raftlog.exceptions import OutcomeUnknown, SessionExpired
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.transport import RequestFailed
from raftlog.raft.consensus.entries import COMMAND, client_payload, format_proposal_id
from raftlog.raft.server.ports import NOT_PROPOSED, REFUSED, UNKNOWN, Outcome, Proposer, RequiredSpace
from raftlog.utils import clock, forks

MAX_TIMEOUT: Final = 86_400  # seconds
HOOKS_TIMEOUT: Final = 1.0  # seconds for which the caller of a command waits for its hooks
SPACE_TIMEOUT: Final = 2.25  # seconds for which a lack of space may last; they span two rounds of log compaction
SPACE_CHECK_INTERVAL: Final = 0.25  # seconds


class NodeOffLimits(NodeUnavailable):
    """Raised in a test process, which must not use this host's node."""


def refuse_node() -> NoReturn:
    raise NodeOffLimits(
        "A test process cannot use this host's node, because that would change the real database. Write from a test "
        "that has database access."
    )


class InlineProposer(Proposer, Protocol):
    """For tests: a proposer that applies each entry in the calling thread before propose() returns."""

    def find(self, key: bytes) -> Outcome | None:
        """Return the outcome of the entry with this key."""

    def logged_calls(self) -> list[tuple[tuple[int, int], int, CallRecord]]:
        """Return the position, log time and record of each call, for history(). Raises HistoryUnavailable."""


# This process's session and its connection to the node


class _Process:
    """This process's session and its connection to the node. Thread-safe."""

    def __init__(self) -> None:
        # Protects the fields below. Reading a single one needs no lock.
        self.lock = threading.Lock()
        # Creates the proposer. None until the app is ready.
        self.factory: Callable[[], Proposer] | None = None
        # The factory that leads to this host's node.
        self.real_factory: Callable[[], Proposer] | None = None
        # Created by current(), and again after a fork or a change of factory. _has_expired() replaces an expired one.
        self.session: ClientSession | None = None
        # Only set in tests, to apply entries immediately on the caller's connection (raftlog.testing.inline).
        self.inline: InlineProposer | None = None

    def current(self) -> ClientSession:
        """Return this process's session. Raises NodeUnavailable and whatever the factory raises."""
        forks.notice()
        with self.lock:
            self.check_test_isolation()
            if self.session is None:
                if self.factory is None:
                    raise NodeUnavailable("this process cannot reach a node: add 'raftlog' to INSTALLED_APPS")
                self.session = ClientSession(self.factory())
            return self.session

    def check_test_isolation(self) -> None:
        """Refuse to use this host's real node in a test process.

        A session may be older than the tests, for example because of a query in AppConfig.ready().
        """
        if self.factory is not None and self.factory is self.real_factory and is_testing():
            refuse_node()

    def forked(self) -> None:
        """Reset the state in a forked child, because the session's threads and sockets belong to the parent."""
        self.lock = threading.Lock()
        self.session = None


_process = _Process()
forks.in_child(_process.forked)
_of_thread = threading.local()  # `process` replaces `_process`: see proposing_directly()


def _here() -> _Process:
    process: _Process = getattr(_of_thread, "process", _process)
    return process


def current_session() -> ClientSession:
    """Return this process's session. Raises NodeUnavailable."""
    return _here().current()


@contextlib.contextmanager
def proposing_directly(proposer: Proposer) -> Iterator[None]:
    """Give this thread a session of its own with `proposer`, for a thread of a node that runs in this process.

    The process's own proposer queues all calls while such a node stops, and the node waits for its threads.
    """
    _of_thread.process = process = _Process()
    process.factory = lambda: proposer
    try:
        yield
    finally:
        del _of_thread.process


def set_proposer_factory(factory: Callable[[], Proposer] | None, *, is_real: bool = False) -> None:
    """Set or clear the factory that is called on the first proposal of this process and of each forked child.

    The factory may block. The proposer that the factory returns must not. Tests cannot use a factory that `is_real`.
    """
    with _process.lock:
        if is_real:
            _process.real_factory = factory
        _process.factory = factory
        _process.session = None


@contextlib.contextmanager
def proposing_to(proposer: Proposer, inline: InlineProposer | None = None) -> Iterator[None]:
    """Send the block's proposals to `proposer` in a new session, for tests.

    Also pass `proposer` as `inline` if it applies entries inline.
    """
    with _process.lock:
        before = _process.factory, _process.session, _process.inline
        _process.factory, _process.session, _process.inline = (lambda: proposer), None, inline
    try:
        yield
    finally:
        with _process.lock:
            _process.factory, _process.session, _process.inline = before


def inline_proposer() -> InlineProposer | None:
    """Return the test proposer that applies entries inline, if there is one."""
    return _process.inline


def lasting_session() -> ClientSession:
    """Return the current session, or a new one if it may have expired.

    The cluster rejects an entry from an expired session, so a transaction would have waited for its lock in vain.
    """
    session = _here().current()
    with _here().lock:
        if _here().session is session and clock.monotonic() - session.used_at > SESSION_TTL / 2e6:
            session = _here().session = ClientSession(session.proposer)
    return session


def _has_expired(session: ClientSession, outcome: Outcome) -> bool:
    """Return whether an entry was rejected because the entry's session has expired, and if so start a new session.

    Such an entry is safe to retry if it was proposed only once. No copy of the entry has been applied, or this node
    would have answered with the result, and none will be, because an expired session is never reopened.
    """
    if outcome.status != REFUSED or refusal_of(outcome)[0] != SESSION_EXPIRED:
        return False
    with _here().lock:
        if _here().session is session:
            _here().session = ClientSession(session.proposer)
    return True


# Entries of any kind


@forks.using_node
def missing_space(space: RequiredSpace) -> str:
    """Return why this host or a majority has no room, or "" (rule: disk space). Raises NotProposed.

    A fast writer can fill a small disk with entries that compaction is about to remove, so a failed check is repeated.
    The caller waits for the repetition, and not the node, whose threads must stay free to report the full disk.
    """
    deadline = clock.monotonic() + min(SPACE_TIMEOUT, current_settings().proposal_timeout)
    with Wait(WaitEvent.NODE):
        while True:
            is_last = clock.monotonic() >= deadline  # before the check, whose answer may be old when it arrives
            reason = _check_space(space)
            if not reason or is_last:
                return reason
            time.sleep(SPACE_CHECK_INTERVAL)


def _check_space(space: RequiredSpace) -> str:
    try:
        return current_session().proposer.check_space(space)
    except RequestFailed as error:
        raise NodeUnavailable(f"the free disk space could not be checked: {error.text}") from error


class EntryProposal:
    """An entry that one caller proposes, with a timeout.

    Args:
        timeout: Seconds for all attempts together.
        reserved: Returns the sequence number reserved for this entry in a session, or 0 if there is none.
        waits_for_progress: Whether the timeout stops applying once the entry is committed. See ClientSession.wait().
    """

    def __init__(
        self,
        body: bytes,
        timeout: float,
        kind: int = COMMAND,
        reserved: Callable[[ClientSession], int] | None = None,
        *,
        waits_for_progress: bool = False,
    ) -> None:
        self._timeout = timeout
        self._waits_for_progress = waits_for_progress
        self._body = body
        self._kind = kind
        self._reserved = reserved
        self._deadline = clock.monotonic() + timeout

    def _remaining(self) -> float:
        return max(self._deadline - clock.monotonic(), 0.001)

    def _wait(self, pending: Pending) -> Outcome | None:
        return pending.session.wait(
            pending, pending.sequence, self._remaining(), waits_for_progress=self._waits_for_progress
        )

    @forks.using_node
    def propose(self) -> Outcome:
        """Block until the outcome is known, or return UNKNOWN on timeout. Raises NotProposed."""
        for _ in range(2):  # a second time if the session has expired
            with Wait(WaitEvent.COMMIT):
                pending = self._submit()
                outcome = self._wait(pending) or pending.session.give_up(pending)
            if not _has_expired(pending.session, outcome):
                break
        return outcome

    async def propose_async(self) -> Outcome:
        """Propose the entry and await its outcome, like propose(). Cancelling the task leaves the entry in doubt."""
        for _ in range(2):
            pending = await _without_blocking(self._submit)
            try:
                if not self._waits_for_progress:
                    await pending.wait_async(self._remaining() + ANSWER_GRACE)
                elif await pending.wait_async(self._remaining()) is None:
                    await asyncio.to_thread(self._wait, pending)
            finally:  # also when the task is cancelled
                outcome = pending.session.give_up(pending)
            if not _has_expired(pending.session, outcome):
                break
        return outcome

    @forks.using_node
    def propose_again(self, proposal_id: str) -> Outcome:
        """Propose the entry with the ID of an earlier attempt, and block. Raises OutcomeUnknown, SessionExpired."""
        return self._repeated(proposal_id, self._repeat(proposal_id).wait(self._remaining() + ANSWER_GRACE))

    async def propose_again_async(self, proposal_id: str) -> Outcome:
        """Propose the entry with the ID of an earlier attempt and await its outcome, like propose_again()."""
        answer = await _without_blocking(self._repeat, proposal_id)
        return self._repeated(proposal_id, await answer.wait_async(self._remaining() + ANSWER_GRACE))

    def is_interrupted_by_release(self, outcome: Outcome) -> bool:
        """Return whether the entry has got no result, and a restart for a release has used up some of its time."""
        began_at = self._deadline - self._timeout
        return outcome.status in (UNKNOWN, NOT_PROPOSED) and was_held_within(clock.monotonic() - began_at)

    def renew(self, outcome: Outcome) -> str:
        """Start the timeout again. Return the ID for propose_again(), or "" if nothing has been proposed."""
        self._deadline = clock.monotonic() + self._timeout
        return format_proposal_id(outcome.key) if outcome.status == UNKNOWN else ""

    def watch_hooks(self, outcome: Outcome) -> tuple[PendingAnswer[bool], float]:
        """Return an answer that is set when the committed call's hooks have ended, and the seconds to wait for it."""
        timeout = HOOKS_TIMEOUT if self._waits_for_progress else min(HOOKS_TIMEOUT, self._remaining())
        ended: PendingAnswer[bool] = PendingAnswer()
        try:
            current_session().proposer.watch_hooks(outcome.key, timeout, functools.partial(ended.set, True))
        except NodeUnavailable:  # this error would tell the caller that nothing was done
            ended.set(False)
        return ended, timeout

    def _submit(self) -> Pending:
        """Propose the entry without waiting for its outcome, opening the session first if necessary."""
        _here().check_test_isolation()
        session = _here().session or _here().current()
        if not session.is_open:
            session.open(self._remaining(), waits_for_progress=self._waits_for_progress)
            if self._waits_for_progress:  # the session may have waited behind a migration
                self._deadline = clock.monotonic() + self._timeout
        reserved = self._reserved(session) if self._reserved is not None else 0
        return session.submit(self._body, self._remaining(), self._kind, reserved=reserved)

    def _repeat(self, proposal_id: str) -> PendingAnswer[list[Outcome]]:
        """Propose the entry again, unless a late answer to the first attempt has arrived."""
        session_id, sequence = parse_proposal_id(proposal_id)
        answer: PendingAnswer[list[Outcome]] = PendingAnswer()
        late = late_answer(session_id, sequence)
        if late is not None:
            answer.set([late])
            return answer
        payload = client_payload(self._kind, session_id, sequence, 0, self._body)
        try:
            _here().current().proposer.propose([payload], self._remaining(), answer.set)
        except NotInLog as error:
            raise _still_unknown(str(error), proposal_id) from error
        return answer

    def _repeated(self, proposal_id: str, outcomes: list[Outcome] | None) -> Outcome:
        """Derive the outcome of all attempts from the answer to the last one, which is None if it timed out."""
        if outcomes is None:
            raise OutcomeUnknown("the node did not answer in time", proposal_id)
        [outcome] = outcomes
        session_id, sequence = parse_proposal_id(proposal_id)
        if outcome.status == REFUSED:
            # The answer to the first attempt may have arrived meanwhile and been acknowledged by a later proposal.
            late = late_answer(session_id, sequence)
            if late is not None:
                return late
            text = refusal_of(outcome)[1]
            raise SessionExpired(
                f"it is no longer known whether proposal {proposal_id} was applied: {text}. Check the database "
                "before you propose it again",
                proposal_id,
            )
        if outcome.status == NOT_PROPOSED:
            raise _still_unknown(refusal_of(outcome)[1], proposal_id)
        session = _here().session
        if outcome.status != UNKNOWN and session is not None and session.session_id == session_id:
            session.mark_resolved(sequence)
        return outcome


async def _without_blocking[Result](function: Callable[..., Result], *arguments: Any) -> Result:
    """Call a function that proposes, in a thread if it first has to open the session or connect."""
    session = _here().session
    if session is not None and session.is_open and not session.proposer.may_block():
        return function(*arguments)
    return await asyncio.to_thread(function, *arguments)


# Proposal IDs


def _still_unknown(why: str, proposal_id: str) -> OutcomeUnknown:
    """Return the error for a retry that was not proposed, which says nothing about the earlier attempts."""
    return OutcomeUnknown(f"the retry could not be proposed ({why}), and an earlier attempt may commit", proposal_id)


def parse_proposal_id(proposal_id: str) -> tuple[bytes, int]:
    """Return the session ID and sequence number. Raises ValueError."""
    session, _, sequence = proposal_id.partition(":")
    try:
        session_id = bytes.fromhex(session)
    except ValueError:
        session_id = b""
    if len(session_id) != 16 or not sequence.isdecimal() or not 0 < int(sequence) < 2**63:
        raise ValueError(f"{proposal_id!r} is not a proposal ID. Pass the proposal_id attribute of an OutcomeUnknown")
    return session_id, int(sequence)


def late_answer(session_id: bytes, sequence: int) -> Outcome | None:
    """Return the outcome, if this process received the outcome after the caller had given up."""
    session = _here().session
    return session.late.get(sequence) if session is not None and session.session_id == session_id else None
