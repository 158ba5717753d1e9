"""How a client process asks: through one node after the other, until it knows how a command ended or gives up.

`RawAsker` speaks to the nodes directly, and hands the same bytes to other nodes sooner than any application would.
`PublicAsker` is an application: `command.propose()`, and again by the proposal id where the outcome is unknown.
"""

import contextlib
import os
import queue
import random
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final, Protocol

import msgspec

from raftlog.client.refusals import refusal_of
from raftlog.commands.failures import decrypt_failure
from raftlog.commands.values import codec
from raftlog.commands.values.encryption import decrypt
from raftlog.exceptions import CommandFailed, OutcomeUnknown, Overloaded, SessionExpired
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.raft.consensus.entries import COMMAND, OPEN_SESSION, client_payload
from raftlog.raft.coordinator.messages import AllocatedKeys, ClaimAnswer, KeyRequest, WriteLockClaim
from raftlog.raft.server import ports
from raftlog.raft.server.lease_page import ReadLease
from raftlog.raft.transport.client import NodeClient
from raftlog.utils import clock
from tests.torture import records
from tests.torture.records import End

MAX_COMMAND_BYTES: Final = 1 << 20
ANSWER_GRACE: Final = 10.0  # NodeClient must end a proposal within so many seconds after its timeout
INTEGRITY: Final = "django.db.utils.IntegrityError"
WITHDRAWN: Final = "tests.torture.torture_site.commands.Withdrawn"
# The errors of commands that may fail.
EXPECTED_FAILURES: Final = {"claim": INTEGRITY, "note": INTEGRITY, "withdraw": WITHDRAWN}


class NodeAddress(msgspec.Struct):
    socket: str
    database: str


class Work(msgspec.Struct):
    """The work of a client process. Durations are seconds."""

    client: str
    seed: int
    cluster: str
    secret_keys: list[str]
    nodes: dict[str, NodeAddress]
    attached: str
    record: str
    # Whether the clients propose like applications. Otherwise they use the nodes' own protocol.
    public: bool = False
    threads: int = 3
    keys: int = 6
    # The clients use new keys after so many seconds. Short histories are faster to check.
    rotation: float = 2.0
    think: float = 0.02
    attempt_timeout: float = 2.0
    # A client gives a call up after this time. The outcome is then unknown.
    give_up: float = 12.0


class Nodes:
    """Connections to the nodes, made when they are needed. The process is attached to one node. Thread-safe."""

    def __init__(self, work: Work) -> None:
        self._work = work
        # Protects `_clients`, and each change of `attached`.
        self._lock = threading.Lock()
        self._clients: dict[str, NodeClient] = {}
        # The node that the whole process uses now. move_from() changes it.
        self.attached = work.attached
        # `node`, which pin() sets for the calling thread.
        self._pinned = threading.local()

    def pin(self) -> str:
        """Fix the process's present node for this thread's next calls by AttachedNode. Returns that node."""
        self._pinned.node = self.attached
        return self.attached

    @property
    def pinned(self) -> str:
        return getattr(self._pinned, "node", self.attached)

    def client(self, node_id: str) -> NodeClient:
        with self._lock:
            if node_id not in self._clients:
                work = self._work
                keys = [key.encode() for key in work.secret_keys]
                target = f"unix:{work.nodes[node_id].socket}"
                self._clients[node_id] = NodeClient(target, keys, work.cluster)
            return self._clients[node_id]

    def move_from(self, node_id: str, rng: random.Random) -> None:
        """Attach the whole process to another node, unless another thread has already done so."""
        with self._lock:
            if self.attached == node_id and len(self._work.nodes) > 1:
                self.attached = rng.choice([other for other in self._work.nodes if other != node_id])


class Session:
    """The session of this process, with the sequence numbers that have no answer yet. Thread-safe."""

    def __init__(self, session: bytes) -> None:
        self.id = session
        # Protects the two fields below. payload() alone changes them.
        self._lock = threading.Lock()
        self._next = 1  # the next sequence number
        self._under_way: set[int] = set()

    @contextlib.contextmanager
    def payload(self, body: bytes) -> Iterator[bytes]:
        """A payload. At the end of the block, its sequence number counts as answered."""
        with self._lock:
            sequence = self._next
            self._next += 1
            self._under_way.add(sequence)
            payload = client_payload(COMMAND, self.id, sequence, min(self._under_way), body)
        try:
            yield payload
        finally:
            with self._lock:
                self._under_way.remove(sequence)


class Answer(msgspec.Struct):
    """A command's outcome after all attempts. `index` and `node` may be unknown. `problem` names a broken promise."""

    end: End
    output: Any
    index: int
    node: str
    attempts: int
    problem: str = ""


class Asker(Protocol):
    def ask(self, action: str, arguments: dict[str, Any], called: Callable[[], None]) -> Answer:
        """Propose the command of `action`. Calls `called` before it sends anything."""
        ...


def command_of(action: str) -> Any:
    from tests.torture.torture_site import commands

    return getattr(commands, action) if action in EXPECTED_FAILURES else commands.change


def end_of_failure(action: str, name: str, text: str) -> tuple[End, str]:
    """(end, problem)"""
    if name == EXPECTED_FAILURES.get(action):
        return records.REFUSED, ""
    return records.UNANSWERED, f"{action} ended with {name}: {text}"


def attempt_timeout(rng: random.Random, longest: float, left: float) -> float:
    """The time-out of an attempt. A few are very short, so that several nodes have the same proposal at once."""
    return 0.02 if rng.random() < 0.05 else max(0.1, min(left, longest * rng.uniform(0.25, 1.0)))


class RawAsker:
    """Asks for one thread. All threads share the session of the process."""

    def __init__(self, nodes: Nodes, work: Work, rng: random.Random, session: Session) -> None:
        self._nodes = nodes
        self._work = work
        self._rng = rng
        self._session = session

    def ask(self, action: str, arguments: dict[str, Any], called: Callable[[], None]) -> Answer:
        body = bytes(command_of(action).encode(arguments, MAX_COMMAND_BYTES))
        with self._session.payload(body) as payload:
            called()
            outcome, node, attempts = propose_until(
                self._nodes, self._rng, payload, self._work.give_up, self._work.attempt_timeout
            )
        if outcome is None:
            return Answer(records.NOTHING, None, 0, node, attempts)
        if outcome.status == ports.UNKNOWN:
            return Answer(records.UNANSWERED, None, 0, node, attempts)
        if outcome.status == ports.APPLIED:
            output = codec.decode(decrypt(outcome.result))
            return Answer(records.APPLIED, output, outcome.index, node, attempts)
        name, text = refusal_of(outcome)
        if outcome.status == ports.FAILED:
            text = decrypt_failure(outcome.result).text
        end, problem = end_of_failure(action, name, text)
        if outcome.status == ports.REFUSED:
            end, problem = records.UNANSWERED, f"{action} was refused for its session: {name}: {text}"
        return Answer(end, None, outcome.index, node, attempts, problem)


def propose_until(
    nodes: Nodes, rng: random.Random, payload: bytes, give_up: float, longest_attempt: float
) -> tuple[ports.Outcome | None, str, int]:
    """(outcome, the node that gave it, attempts). None: the payload was never proposed. UNKNOWN: it may have been."""
    deadline = clock.monotonic() + give_up
    last: ports.Outcome | None = None
    attempts = 0
    node = ""
    while (left := deadline - clock.monotonic()) > 0 or not attempts:
        node = nodes.attached
        attempts += 1
        outcome = _propose_once(nodes.client(node), payload, attempt_timeout(rng, longest_attempt, left))
        if outcome is not None and outcome.status in (ports.APPLIED, ports.FAILED, ports.REFUSED):
            return outcome, node, attempts
        if outcome is not None and outcome.status == ports.UNKNOWN:
            last = outcome
        nodes.move_from(node, rng)
        clock.sleep(rng.uniform(0.005, 0.05))
    return last, node, attempts


def _propose_once(client: NodeClient, payload: bytes, timeout: float) -> ports.Outcome | None:
    """The outcome of one attempt, or None if nothing was sent."""
    answers: queue.SimpleQueue[list[ports.Outcome]] = queue.SimpleQueue()
    try:
        client.propose([payload], timeout, answers.put)
    except NodeUnavailable, Overloaded:
        return None
    return answers.get(timeout=timeout + ANSWER_GRACE)[0]


def open_session(nodes: Nodes, rng: random.Random, stopping: Callable[[], bool]) -> Session | None:
    """Try until a session is open. Returns None if the work ends first."""
    session = os.urandom(16)
    payload = client_payload(kind=OPEN_SESSION, session=session, sequence=0, acknowledged_below=0, body=b"")
    while not stopping():
        outcome, _, _ = propose_until(nodes, rng, payload, 1.0, 1.0)
        if outcome is not None and outcome.status == ports.APPLIED:
            return Session(session)
    return None


class AttachedNode(ports.Proposer):
    """The process's proposer. It uses the node that the calling thread has pinned."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes

    def propose(self, payloads: list[bytes], timeout: float, done: Callable[[list[ports.Outcome]], None]) -> None:
        self._nodes.client(self._nodes.pinned).propose(payloads, timeout, done)

    def is_being_applied(self, key: bytes, timeout: float) -> bool:
        return self._nodes.client(self._nodes.pinned).is_being_applied(key, timeout)

    def read(self, timeout: float, done: Callable[[int, str], None], *, accepts_lease: bool = False) -> None:
        self._nodes.client(self._nodes.pinned).read(timeout, done, accepts_lease=accepts_lease)

    def confirm_primary(self, timeout: float, done: Callable[[int, str], None]) -> None:
        self._nodes.client(self._nodes.pinned).confirm_primary(timeout, done)

    def watch_hooks(self, key: bytes, timeout: float, done: Callable[[], None]) -> None:
        self._nodes.client(self._nodes.pinned).watch_hooks(key, timeout, done)

    def note_hooks_ended(self, key: bytes) -> None:
        self._nodes.client(self._nodes.pinned).note_hooks_ended(key)

    def cluster_time(self, timeout: float) -> int:
        return self._nodes.client(self._nodes.pinned).cluster_time(timeout)

    def read_lease(self) -> ReadLease | None:
        return self._nodes.client(self._nodes.pinned).read_lease()

    def claim_write_lock(self, claim: WriteLockClaim) -> ClaimAnswer:
        return self._nodes.client(self._nodes.pinned).claim_write_lock(claim)

    def allocate_keys(self, key_request: KeyRequest, timeout: float) -> AllocatedKeys | None:
        return self._nodes.client(self._nodes.pinned).allocate_keys(key_request, timeout)

    def release_write_lock(self, key: bytes) -> None:
        self._nodes.client(self._nodes.pinned).release_write_lock(key)


class PublicAsker:
    """Asks for one thread, like an application. The process must have an AttachedNode as its proposer."""

    def __init__(self, nodes: Nodes, work: Work, rng: random.Random) -> None:
        self._nodes = nodes
        self._work = work
        self._rng = rng

    def ask(self, action: str, arguments: dict[str, Any], called: Callable[[], None]) -> Answer:
        called()
        command = command_of(action)
        deadline = clock.monotonic() + self._work.give_up
        proposal_id, node, attempts = "", "", 0
        while (left := deadline - clock.monotonic()) > 0:
            node = self._nodes.pin()
            attempts += 1
            timeout = attempt_timeout(self._rng, self._work.attempt_timeout, left)
            bound = command.using(timeout=timeout, proposal_id=proposal_id)
            try:
                output = bound.propose(**arguments)
            except NotInLog:
                pass  # an earlier attempt may have been proposed
            except SessionExpired as error:
                return Answer(records.UNANSWERED, None, 0, node, attempts, f"{action}: {error!r}")
            except OutcomeUnknown as error:
                proposal_id = error.proposal_id
            except CommandFailed as error:
                end, problem = end_of_failure(action, error.type_name, error.text)
                return Answer(end, None, 0, node, attempts, problem)
            except Exception as error:  # noqa: BLE001  (the command's own failure, as its caller gets it)
                end, problem = end_of_failure(action, _name(error), str(error))
                return Answer(end, None, 0, node, attempts, problem)
            else:
                # After several attempts, the answer may come from another node.
                return Answer(records.APPLIED, output, 0, node if attempts == 1 else "", attempts)
            self._nodes.move_from(node, self._rng)
            clock.sleep(self._rng.uniform(0.005, 0.05))
        return Answer(records.UNANSWERED if proposal_id else records.NOTHING, None, 0, node, attempts)


def _name(error: Exception) -> str:
    return f"{type(error).__module__}.{type(error).__qualname__}"
