"""Checks that the cluster's write lock has one holder (rule: cluster's write lock).

A *foreign* entry is a transaction or schema change other than the holder's own.

1. Whenever a node answers HELD, a leader has confirmed the claim in its answer to a report that is less than
   BELIEVED_FOR seconds old. When that leader received the report, its log had no foreign entry after the grant. A
   holder that is cut off can therefore believe in its lock only for as long as a deposed leader still confirms it, plus
   those seconds. Certification protects the rows meanwhile. A schema lock may resume after foreign entries.
2. When a lock is granted, its host has applied every entry before the grant that changes rows.
3. An undisturbed holder keeps its lock however long it works: its renewals are answered HELD, no foreign entry is
   committed between the grant and its own entry, and that entry does not conflict if it ran under the lock.
4. Once a process has been refused a renewal, no later renewal is answered HELD, and no later statement of the
   transaction succeeds (program.py). A node that runs answers every renewal (node_connection.py).

A holder is *disturbed* if its process is stopped or killed, or if anything happens to the cluster: a new term or a
leader that steps down, a clock that jumps, or a crash, pause, slow disk or lost connection on its node or the leader.
So is one that is cut off, which means that its node's reports or their answers are overtaken or missing for SILENCE.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from raftlog.apply.transactions.results import ApplyStatus, decode_apply_result
from raftlog.raft.consensus.entries import KEY, SCHEMA, TRANSACTION
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.coordinator.coordinator import Coordinator
from raftlog.raft.coordinator.messages import (
    Callbacks,
    ClaimAnswer,
    ClaimStatus,
    CoordinatorRequest,
    CoordinatorResponse,
    WriteLockClaim,
)
from tests.simulation.mutation import patched
from tests.simulation.safety import Violation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.sql.process import Process
lazy from tests.simulation.sql.workload import SqlWorkload

BELIEVED_FOR: Final = 1.5  # seconds of the holder's clock
SILENCE: Final = 1.0  # likewise
WRITES: Final = (TRANSACTION, SCHEMA)


@dataclass(slots=True)
class _Hold:
    """One claim, from its first arrival at the node."""

    claim: WriteLockClaim
    process: Process
    node: SimulatedNode
    since: float  # virtual time
    circumstances: tuple[Any, ...]
    # Whether the transaction had not yet allocated keys or proposed an entry.
    is_from_the_start: bool
    granted_at: int = 0
    # When the newest report was sent whose answer confirmed the claim, and what the leader's log had as its last write.
    confirmed_at: float = -inf
    last_write: tuple[int, bytes] = (0, b"")
    is_disturbed: bool = False
    is_over: bool = False  # its process has released it, or a leader has appended its entry

    def is_foreign(self, key: bytes) -> bool:
        return key[:16] != self.claim.key[:16] if self.claim.is_schema_lock else key != self.claim.key

    def __str__(self) -> str:
        return f"the lock of {self.process.client.name}, granted at entry {self.granted_at}"


class Holders:
    """Follows every claim of one run."""

    def __init__(self, workload: SqlWorkload) -> None:
        self._workload, self._simulation = workload, workload.simulation
        self._holds: dict[bytes, _Hold] = {}
        self._open: list[_Hold] = []
        # (node, term, when it sent a report) -> the last write in the leader's log when that first arrived
        self._last_writes: dict[tuple[str, int, float], tuple[int, bytes]] = {}
        # (node, time) -> the claims' keys in each report that it sent then. Virtual time stands still within a step.
        self._sent: dict[tuple[str, float], list[list[bytes]]] = {}
        # Node -> when it sent the newest report that has arrived, and that report's position among those of its time.
        self._reported_at: dict[str, tuple[float, int]] = {}
        # Node -> when it sent the newest report whose answer has arrived.
        self._answered_at: dict[str, float] = {}

    # Between nodes

    @contextmanager
    def watching(self) -> Iterator[None]:
        """See the requests and their responses, also those of a leader to itself."""
        receive_request, receive_response = Coordinator.receive_request, Coordinator.receive_response
        take_requests = Coordinator.take_requests

        def requests_sent(coordinator: Coordinator, peer: str, now: float, **options: bool) -> list[CoordinatorRequest]:
            for request in (requests := take_requests(coordinator, peer, now, **options)):
                self._sent.setdefault((request.sender, now), []).append([each.key for each in request.claims])
            return requests

        def request_seen(coordinator: Coordinator, request: CoordinatorRequest, now: float) -> None:
            self._report_arrived(coordinator._raft, request)
            receive_request(coordinator, request, now)

        def response_seen(coordinator: Coordinator, response: CoordinatorResponse, now: float) -> Callbacks:
            self._answer_arrived(response)
            return receive_response(coordinator, response, now)

        with (
            patched(Coordinator, "take_requests", requests_sent),
            patched(Coordinator, "receive_request", request_seen),
            patched(Coordinator, "receive_response", response_seen),
        ):
            yield

    def _report_arrived(self, raft: Raft, report: CoordinatorRequest) -> None:
        self._check_holders()
        if report.claims:
            self._last_writes.setdefault((report.sender, report.term, report.sent_at), self._last_write(raft))
        position = self._sent[report.sender, report.sent_at].index([each.key for each in report.claims])
        self._note_order(self._reported_at, report.sender, (report.sent_at, position))

    def _answer_arrived(self, holder: CoordinatorResponse) -> None:
        self._check_holders()
        self._note_order(self._answered_at, holder.recipient, holder.sent_at)
        for hold in filter(None, map(self._holds.get, holder.granted)):
            if holder.sent_at > hold.confirmed_at:
                hold.confirmed_at = holder.sent_at
                hold.last_write = self._last_writes.get((holder.recipient, holder.term, holder.sent_at), (0, b""))

    def _note_order(self, newest: dict[str, Any], node_id: str, sent_at: Any) -> None:
        if sent_at < newest.get(node_id, sent_at):
            for hold in self._open:
                hold.is_disturbed |= hold.node.node_id == node_id
        newest[node_id] = max(sent_at, newest.get(node_id, sent_at))

    def _last_write(self, raft: Raft) -> tuple[int, bytes]:
        for index in range(raft.log.last_index, 0, -1):
            # The entries of the present step are not registered yet, but they are still in memory.
            batch = raft.log.slice(index, index, 1)
            payload = batch.payloads[0] if batch else self._simulation.safety.entries[index, raft.log.term_at(index)][1]
            if payload[0] in WRITES:
                return index, payload[KEY]
        return 0, b""

    # Disturbances

    def _circumstances(self, node: SimulatedNode) -> tuple[Any, ...]:
        leader = self._simulation.leader()
        if leader is None or not node.is_up or node.raft.current_term != leader.raft.current_term:
            return ()
        each = [(one.node_id, one.lives, one.connections_lost, one.raft.leader_id) for one in (node, leader)]
        return leader.raft.current_term, self._simulation.counters["fault: clock-jump"], *each

    def _check_holders(self) -> None:
        """Note which holders are disturbed by now, and which have ended their lock with their entry."""
        leader = self._simulation.leader()
        for hold in self._open:
            node = hold.node
            if leader is None or not hold.circumstances or hold.circumstances != self._circumstances(node):
                hold.is_disturbed = True
                continue
            waits = (node.paused_until, node.busy_until, leader.paused_until, leader.busy_until)
            hold.is_disturbed |= max(hold.process.stopped_until, *waits) > hold.since or hold.process.is_dead
            hold.is_disturbed |= bool(hold.granted_at) and node.local_now() > self._answered_at[node.node_id] + SILENCE
        self._open = [hold for hold in self._open if not (hold.is_disturbed or hold.is_over)]

    # From the processes' connections

    def claimed(self, process: Process, claim: WriteLockClaim) -> None:
        if claim.key not in self._holds:
            node, attempt = process.client.node, process.client.attempt
            is_first = not attempt.entries and attempt.allocated_at == inf
            hold = _Hold(claim, process, node, self._simulation.now, self._circumstances(node), is_first)
            self._holds[claim.key] = hold
            self._open.append(hold)

    def released(self, key: bytes) -> None:
        self._check_holders()
        if (hold := self._holds.get(key)) is not None:
            hold.is_over = True

    def answered(self, claim: WriteLockClaim, answer: ClaimAnswer, *, was_lost: bool) -> None:
        """Check a node's answer. `was_lost`: its process knew of a refused renewal when it asked."""
        self._check_holders()
        hold, is_held = self._holds[claim.key], answer.status is ClaimStatus.HELD
        kind = "renewals" if claim.granted_at else "claims"
        self._simulation.count(f"{kind} {answer.status.name.lower()}")
        if is_held and not claim.granted_at:
            hold.granted_at = answer.index
            self._check_grant(hold)
        if is_held and was_lost:
            raise Violation("a lost lock is reported", f"{hold}, was renewed after its loss")
        if is_held:
            self._check_confirmation(hold)
        elif claim.granted_at and not (hold.is_disturbed or hold.is_over or self._is_appended(claim.key)):
            raise Violation("an undisturbed holder keeps its lock", f"{hold}: {answer.status.name} {answer.reason}")

    def _is_appended(self, key: bytes) -> bool:
        return any(payload[KEY] == key for _, payload in self._simulation.safety.entries.values())

    def _check_grant(self, hold: _Hold) -> None:
        raft = hold.node.raft
        for index in range(raft.last_applied + 1, hold.granted_at + 1):
            if (
                index > raft.commit_index
                or self._simulation.safety.entries[index, raft.log.term_at(index)][1][0] in WRITES
            ):
                raise Violation("a holder sees all earlier writes", f"{hold}, begins without entry {index}")

    def _check_confirmation(self, hold: _Hold) -> None:
        if (age := hold.node.local_now() - hold.confirmed_at) >= BELIEVED_FOR:
            raise Violation("one holder", f"{hold}, is still held {age:.2f} s after its last confirmed report")
        index, key = hold.last_write
        if index > hold.granted_at and hold.is_foreign(key) and not hold.claim.is_schema_lock:
            raise Violation("one holder", f"{hold}, is confirmed by a leader that has entry {index} of another writer")

    # From the log

    def entry_applied(self, index: int, payload: bytes) -> None:
        """Check an entry when the first host has applied it."""
        if payload[0] not in WRITES:
            return
        self._check_holders()
        for hold in self._open:
            if not 0 < hold.granted_at < index:
                continue
            if hold.is_foreign(payload[KEY]):
                raise Violation("an undisturbed holder keeps its lock", f"entry {index} was committed during {hold}")
            hold.is_over = not hold.claim.is_schema_lock
            self._simulation.count("entries of undisturbed holders")
            self._check_result(hold, index, payload[KEY])

    def _check_result(self, hold: _Hold, index: int, key: bytes) -> None:
        attempt, outcome = self._workload.proposed[key], self._workload.outcomes[index]
        if not hold.is_from_the_start or outcome.index != index:
            return
        result = decode_apply_result(outcome.result)
        if result.kind in (ApplyStatus.CONFLICT, ApplyStatus.UNIQUE_CONFLICT, ApplyStatus.FRAGMENTS_EXPIRED):
            text = f"entry {index} conflicts under {hold}: {result.reason}\n{attempt.text()}"
            raise Violation("an undisturbed holder keeps its lock", text)
