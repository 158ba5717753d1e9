"""`propose()` and `apropose()` propose commands from any process, and return their results.

A call returns once this host's database has applied the command. Otherwise it raises an error of raftlog.exceptions.
Proposals go to the node in this process or, through a client, to the host's node.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple, Protocol, TypeVar

from asgiref.sync import sync_to_async
from django.core.signals import setting_changed
from django.db import connections
from django.dispatch import receiver

from raftlog.client import effects
from raftlog.client.answer import Answer
from raftlog.client.session import ANSWER_GRACE, ClientSession, Pending
from raftlog.conf import load_settings
from raftlog.consensus.entries import COMMAND, client_payload
from raftlog.exceptions import InsideTransaction, NodeUnavailable, NotProposed, OutcomeUnknown, SessionExpired
from raftlog.runtime import clock, forks
from raftlog.runtime.ports import APPLIED, FAILED, NOT_PROPOSED, REFUSED, UNKNOWN, Outcome, Proposer
from raftlog.state_machine.commands import codec
from raftlog.state_machine.commands.context import is_applying
from raftlog.state_machine.commands.idempotency_key import IdempotencyName, next_key
from raftlog.state_machine.commands.registry import CommandFunction
from raftlog.state_machine.failures import SESSION_EXPIRED, decode_failure, proposal_failure, refusal_of
from raftlog.state_machine.questions import is_inside_transaction

MAX_TIMEOUT: Final = 86_400  # seconds

Result = TypeVar("Result")


class InlineProposer(Proposer, Protocol):
    """For tests: a proposer that has applied an entry, in the calling thread, when propose() returns."""

    def find(self, key: bytes) -> Outcome | None:
        """How the entry with this key ended."""


class Limits(NamedTuple):
    """The settings that a proposal needs."""

    alias: str
    timeout: float
    max_command_bytes: int


@functools.cache
def limits() -> Limits:
    settings = load_settings()
    return Limits(settings.database, settings.proposal_timeout, settings.max_command_bytes)


@receiver(setting_changed)
def _forget_limits(*, setting: str, **kwargs: Any) -> None:
    if setting == "RAFTLOG":
        limits.cache_clear()


# The way to the node, and the session of this process


class _Process:
    """The session of this process, and its way to the node. Thread-safe."""

    def __init__(self) -> None:
        # Protects the fields below. Reading a single one needs no lock.
        self.lock = threading.Lock()
        # Makes the proposer. None: raftlog's app is not ready. Changes: set_proposer_factory(), proposing_to().
        self.factory: Callable[[], Proposer] | None = None
        # None: current() makes one, as after a fork or with a new factory. _has_expired() replaces one that has ended.
        self.session: ClientSession | None = None
        # Only in tests: applies at once, on the caller's own connection (raftlog.testing.inline). Else None.
        self.inline: InlineProposer | None = None

    def current(self) -> ClientSession:
        """The session of this process. Raises NodeUnavailable, and what the factory raises."""
        forks.notice()
        with self.lock:
            if self.session is None:
                if self.factory is None:
                    raise NodeUnavailable("this process cannot reach a node: add 'raftlog' to INSTALLED_APPS")
                self.session = ClientSession(self.factory())
            return self.session

    def forked(self) -> None:
        """In a forked child: the session's threads and sockets are the parent's."""
        self.lock = threading.Lock()
        self.session = None


_process = _Process()
current_session = _process.current
forks.in_child(_process.forked)


def set_proposer_factory(factory: Callable[[], Proposer] | None) -> None:
    """`factory` is called at the first proposal of this process, and again in each forked child. None: forget it.

    The factory may block. The proposer that it returns must not.
    """
    with _process.lock:
        _process.factory = factory
        _process.session = None


@contextlib.contextmanager
def proposing_to(proposer: Proposer, inline: InlineProposer | None = None) -> Iterator[None]:
    """For tests: inside, this process proposes to `proposer`, under a new session.

    `inline`: the same proposer, if it applies inline.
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
    """In tests: the proposer that applies inline. None: there is none."""
    return _process.inline


def _has_expired(session: ClientSession, outcome: Outcome) -> bool:
    """Whether an entry was refused because its session has ended. The next one then gets a new session.

    Such an entry may be proposed again if it was proposed only once. No copy of it was applied: this node would have
    answered with the result. No copy will be applied: an ended session is never opened again.
    """
    if outcome.status != REFUSED or refusal_of(outcome)[0] != SESSION_EXPIRED:
        return False
    with _process.lock:
        if _process.session is session:
            _process.session = ClientSession(session.proposer)
    return True


# One entry, whatever its kind


class EntryProposal:
    """An entry to be proposed by one caller, within a time limit.

    Args:
        timeout: seconds, over all attempts.
        reserved: a function that returns the sequence reserved for this entry in the session; 0: none.
        is_patient: the time limit ends once the entry is committed: see ClientSession.wait().
    """

    def __init__(
        self,
        body: bytes,
        timeout: float,
        kind: int = COMMAND,
        reserved: Callable[[ClientSession], int] | None = None,
        *,
        is_patient: bool = False,
    ) -> None:
        self._timeout = timeout
        self._is_patient = is_patient
        self._body = body
        self._kind = kind
        self._reserved = reserved
        self._deadline = clock.monotonic() + timeout

    def _remaining(self) -> float:
        return max(self._deadline - clock.monotonic(), 0.001)

    def _patience(self) -> float:
        """Seconds to wait for an answer: a little longer than the node itself does."""
        return self._remaining() + ANSWER_GRACE

    def _wait(self, pending: Pending) -> Outcome | None:
        return pending.session.wait(pending, pending.sequence, self._remaining(), is_patient=self._is_patient)

    @forks.using_node
    def propose(self) -> Outcome:
        """Blocks until the outcome is known, or the time is over: then it is UNKNOWN. Raises NotProposed."""
        for _ in range(2):  # a second time if the session has expired
            pending = self._submit()
            outcome = self._wait(pending) or pending.session.give_up(pending)
            if not _has_expired(pending.session, outcome):
                break
        return outcome

    async def propose_async(self) -> Outcome:
        """As propose(), without blocking the event loop. Cancelling it leaves the entry in doubt."""
        for _ in range(2):
            pending = await _without_blocking(self._submit)
            try:
                if not self._is_patient:
                    await pending.wait_async(self._patience())
                elif await pending.wait_async(self._remaining()) is None:
                    await asyncio.to_thread(self._wait, pending)
            finally:  # also when the task is cancelled
                outcome = pending.session.give_up(pending)
            if not _has_expired(pending.session, outcome):
                break
        return outcome

    @forks.using_node
    def propose_again(self, proposal_id: str) -> Outcome:
        """Propose it under the id of an earlier attempt. Blocks. Raises OutcomeUnknown, SessionExpired."""
        return self._repeated(proposal_id, self._repeat(proposal_id).wait(self._patience()))

    async def propose_again_async(self, proposal_id: str) -> Outcome:
        """As propose_again(), without blocking the event loop."""
        answer = await _without_blocking(self._repeat, proposal_id)
        return self._repeated(proposal_id, await answer.wait_async(self._patience()))

    def _submit(self) -> Pending:
        """Propose the entry, without waiting for its outcome. Opens the session first, if it is not open."""
        session = _process.session or _process.current()
        if not session.is_open:
            session.open(self._remaining(), is_patient=self._is_patient)
            if self._is_patient:  # the session may have waited behind a migration
                self._deadline = clock.monotonic() + self._timeout
        reserved = self._reserved(session) if self._reserved is not None else 0
        return session.submit(self._body, self._remaining(), self._kind, reserved=reserved)

    def _repeat(self, proposal_id: str) -> Answer[list[Outcome]]:
        """Propose the entry again, unless a late answer to the first attempt is there."""
        session_id, sequence = parse_proposal_id(proposal_id)
        answer: Answer[list[Outcome]] = Answer()
        late = late_answer(session_id, sequence)
        if late is not None:
            answer.set([late])
            return answer
        payload = client_payload(self._kind, session_id, sequence, 0, self._body)
        try:
            _process.current().proposer.propose([payload], self._remaining(), answer.set)
        except NotProposed as error:
            raise _still_unknown(str(error), proposal_id) from error
        return answer

    def _repeated(self, proposal_id: str, outcomes: list[Outcome] | None) -> Outcome:
        """The outcome of all attempts, from the answer to the last one. None: there was no answer in time."""
        if outcomes is None:
            raise OutcomeUnknown("the node gave no answer in time", proposal_id)
        [outcome] = outcomes
        session_id, sequence = parse_proposal_id(proposal_id)
        if outcome.status == REFUSED:
            # The answer to the first attempt may have come meanwhile. A later proposal has then acknowledged it.
            late = late_answer(session_id, sequence)
            if late is not None:
                return late
            text = refusal_of(outcome)[1]
            raise SessionExpired(
                f"whether proposal {proposal_id} was applied is not known any more: {text}. Look into the database "
                "before you propose it anew"
            )
        if outcome.status == NOT_PROPOSED:
            raise _still_unknown(refusal_of(outcome)[1], proposal_id)
        session = _process.session
        if outcome.status != UNKNOWN and session is not None and session.session_id == session_id:
            session.settled(sequence)
        return outcome


async def _without_blocking(function: Callable[..., Result], *arguments: Any) -> Result:
    """Call a function that proposes. It runs in a thread if it has to open the session or to connect first."""
    session = _process.session
    if session is not None and session.is_open and not getattr(session.proposer, "may_block", lambda: False)():
        return function(*arguments)
    return await asyncio.to_thread(function, *arguments)


# Commands


def propose(command: CommandFunction, arguments: dict[str, Any], proposal_id: str = "", **options: Any) -> Any:
    """Propose a command and wait for its result. Command.with_options() explains the options.

    If an attempt with a `proposal_id` cannot be proposed now, that is OutcomeUnknown again, never NotProposed.

    Raises:
        IdempotencyKeyReused: the key stands for something else.
        InvalidArguments, PayloadTooLarge, InsideTransaction: before anything is proposed.
        NotProposed (NoLeader, Overloaded, NodeUnavailable): nothing was done, and nothing will be.
        OutcomeUnknown: the command may have been applied, or may be applied later.
        CommandFailed, IntegrityError, DataError, what the command declares: it failed, alike on every node.
    """
    entry = _entry(command, arguments, **options)
    with effects.proposing():
        return value_of(entry.propose_again(proposal_id) if proposal_id else entry.propose())


async def apropose(command: CommandFunction, arguments: dict[str, Any], proposal_id: str = "", **options: Any) -> Any:
    """As propose(), without blocking the event loop. Cancelling it leaves the outcome unknown."""
    if _process.inline is not None:  # it uses the connection, which belongs to the thread of synchronous code
        return await sync_to_async(propose)(command, arguments, proposal_id, **options)
    entry = _entry(command, arguments, **options)
    with effects.proposing(), forks.using_node:
        return value_of(await (entry.propose_again_async(proposal_id) if proposal_id else entry.propose_async()))


def _entry(
    command: CommandFunction, given: dict[str, Any], timeout: float | None = None, key: IdempotencyName | None = None
) -> EntryProposal:
    """Check the call and encode it. After an error from here, nothing was proposed."""
    alias, default_timeout, max_bytes = limits()
    refuse_inside_transaction(alias, command.name)
    body = command.encode(given, max_bytes, key or (next_key() if command.auto_idempotency_key else None))
    seconds = default_timeout if timeout is None else timeout
    if not 0 < seconds <= MAX_TIMEOUT:
        raise ValueError(f"timeout is {seconds!r}; it must be above 0 and at most {MAX_TIMEOUT} seconds")
    return EntryProposal(body, seconds, is_patient=timeout is None)


def refuse_inside_transaction(alias: str, name: str) -> None:
    """Raises InsideTransaction if the caller would wait for itself."""
    if is_applying():
        raise InsideTransaction(
            f"{name}: a command that is being applied cannot propose another one, which would be applied after it; "
            "call the other command's function: other(ctx, …)"
        )
    connection = connections[alias]
    if connection.in_atomic_block if _process.inline is None else is_inside_transaction(connection):
        raise InsideTransaction(
            f"{name}: this thread has an open transaction on DATABASES[{alias!r}], and the proposal would wait for its "
            "end. Propose before or after the atomic block, or mark the view with @transaction.non_atomic_requests. In "
            "tests, use the fixture raft_inline or RaftInlineTestCase"
        )


def value_of(outcome: Outcome) -> Any:
    """The command's return value. Raises its failure, or why there is no result."""
    if outcome.status == APPLIED:
        effects.note_written(outcome.index)
        return codec.decode(outcome.result)
    if outcome.status == FAILED:
        raise decode_failure(outcome.result)
    if outcome.status == UNKNOWN:
        raise OutcomeUnknown(refusal_of(outcome)[1], format_proposal_id(outcome.key))
    raise proposal_failure(outcome)


# Proposal ids


def _still_unknown(why: str, proposal_id: str) -> OutcomeUnknown:
    """For a repeated attempt that was not proposed: that says nothing about the attempts before it."""
    return OutcomeUnknown(f"it could not be proposed again ({why}), and an earlier attempt may be applied", proposal_id)


def format_proposal_id(key: bytes) -> str:
    """`key`: of the payload or the outcome (consensus.entries.KEY)."""
    return f"{key[:16].hex()}:{int.from_bytes(key[16:24], 'big')}"


def parse_proposal_id(proposal_id: str) -> tuple[bytes, int]:
    """(session id, sequence). Raises ValueError."""
    session, _, sequence = proposal_id.partition(":")
    try:
        session_id = bytes.fromhex(session)
    except ValueError:
        session_id = b""
    if len(session_id) != 16 or not sequence.isdecimal() or not 0 < int(sequence) < 2**63:
        raise ValueError(f"{proposal_id!r} is no proposal id; it is the proposal_id of an OutcomeUnknown. Give that")
    return session_id, int(sequence)


def late_answer(session_id: bytes, sequence: int) -> Outcome | None:
    """An outcome that this process has received after the caller had given up."""
    session = _process.session
    return session.late.get(sequence) if session is not None and session.session_id == session_id else None
