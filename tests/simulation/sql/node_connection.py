"""The connection of a simulated process to its host's node, in place of transport/client.py and leader_requests.py."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from raftlog.apply.metadata.sessions import SESSION_TTL
from raftlog.client.session import NO_ANSWER
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.raft.consensus.entries import KEY
from raftlog.raft.coordinator.messages import (
    AllocatedKeys,
    ClaimAnswer,
    ClaimStatus,
    KeyRequest,
    ReadDone,
    WriteLockClaim,
)
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.lease_page import LeasePage, ReadLease
from raftlog.raft.server.ports import NOT_PROPOSED, REFUSED, UNKNOWN, Done, Outcome, Proposer, not_proposed
from tests.simulation.safety import Violation
lazy from tests.simulation.sql.process import Process

GRACE: Final = 1.0  # seconds that a caller waits beyond its timeout


@dataclass(slots=True, eq=False)
class _Call:
    """`send` gets the node's state, the seconds that are left, and the function for the answer."""

    send: Callable[[ConsensusState, float, Callable[..., None]], None]
    deadline: float  # of the host's clock
    done: Callable[..., None]
    # Called in the process if the node is down at the deadline.
    fail: Callable[[], None]
    # Whether it waits for a node that is down, and is resent after a restart.
    waits: bool = True
    times_sent: int = 0
    is_at_node: bool = False


class NodeConnection(Proposer):
    """Implements the methods of ports.Proposer that the client uses. The threads of its process call them."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._client = client = process.client
        self._node, self._simulation = client.node, client.simulation
        self._unanswered: list[_Call] = []
        self._claimed = b""  # the key of the lock that the process holds or waits for, if any
        # How the node has refused to renew that lock, once the process knows. Otherwise "".
        self.loss = ""
        # The page of the node's process that answered last. A real client drops it once it notices that process's end.
        self._page: LeasePage | None = None

    # Proposer

    def propose(self, payloads: list[bytes], timeout: float, done: Done) -> None:
        (payload,) = payloads
        key = payload[KEY]
        unknown = Outcome(key, UNKNOWN, 0, NO_ANSWER)
        self._client.proposing(payload)

        def answered(outcomes: list[Outcome]) -> None:
            status = outcomes[0].status
            if status == REFUSED:
                self._check_expiry()
            if outcomes[0].index:
                self._forget_claim(key)
            done([unknown] if call.times_sent > 1 and status in (NOT_PROPOSED, REFUSED) else outcomes)

        def send(state: ConsensusState, left: float, reply: Done) -> None:
            state.propose([([payload], self._node.local_now() + left, reply)])

        def fail() -> None:
            done([unknown if call.times_sent else not_proposed(key, NodeUnavailable, "the node is down")])

        call = self._submit(_Call(send, self._node.local_now() + timeout, answered, fail))

    def _check_expiry(self) -> None:
        """A session expires only if log time began far behind, and a later leader has set it forward by a day."""
        self._simulation.count("sessions expired")
        earliest, latest = self._simulation.log_times
        if latest - earliest <= SESSION_TTL:
            raise Violation("exactly once", f"{self._client.label} was told that its open session is unknown")

    def is_being_applied(self, key: bytes, timeout: float) -> bool:
        return False

    def watch_hooks(self, key: bytes, timeout: float, done: Callable[[], None]) -> None:
        done()  # simulated hooks take no time

    def note_hooks_ended(self, key: bytes) -> None:
        """No simulated caller waits."""

    def cluster_time(self, timeout: float) -> int:
        return self._node.state.cluster_time() if self._node.is_up else 0

    def read_lease(self) -> ReadLease | None:
        return self._page.read() if self._page is not None else None

    def read(self, timeout: float, done: ReadDone, *, accepts_lease: bool = False) -> None:
        def send(state: ConsensusState, left: float, reply: ReadDone) -> None:
            state.read(self._node.local_now() + left, reply, accepts_lease=accepts_lease)

        self._submit(_Call(send, self._node.local_now() + timeout, done, partial(done, 0, "the node is down")))

    def confirm_primary(self, timeout: float, done: ReadDone) -> None:
        done(0, "")  # the simulated hosts have no PostgreSQL

    def allocate_keys(self, key_request: KeyRequest, timeout: float) -> AllocatedKeys | None:
        self._client.allocating()
        keys: AllocatedKeys | None = self._ask(
            lambda state, *rest: state.allocate_keys(key_request, *rest), timeout, waits=True
        )
        return keys

    def claim_write_lock(self, claim: WriteLockClaim) -> ClaimAnswer:
        if not claim.granted_at:
            self._claimed, self.loss = claim.key, ""
        holders, was_lost = self._client.workload.holders, bool(self.loss) and claim.key == self._claimed
        asked_at, answers = self._simulation.now, []

        def send(state: ConsensusState, left: float, reply: Callable[[ClaimAnswer], None]) -> None:
            def answered(answer: ClaimAnswer) -> None:
                answers.append(answer)
                holders.answered(claim, answer, was_lost=was_lost)
                reply(answer)

            holders.claimed(self._process, claim)
            state.claim_write_lock(claim, answered, bool)

        life = self._node.lives
        try:
            answer: ClaimAnswer = self._ask(send, claim.timeout + 2 * claim.leader_timeout, waits=False)
        except NodeUnavailable:
            node = self._node
            was_able = node.is_up and node.lives == life and max(node.paused_until, node.busy_until) < asked_at
            if claim.granted_at and was_able and not answers and self._simulation.now > asked_at + claim.leader_timeout:
                raise Violation("renewals are answered", f"{self._client.label} has waited in vain") from None
            raise
        if claim.granted_at and answer.status is not ClaimStatus.HELD and claim.key == self._claimed:
            self.loss = answer.status.name
        return answer

    def release_write_lock(self, key: bytes) -> None:
        self._forget_claim(key)
        self._client.workload.holders.released(key)
        self._at_node(lambda state: state.release_write_lock(key))

    def _forget_claim(self, key: bytes) -> None:
        if key == self._claimed:
            self._claimed, self.loss = b"", ""

    # Calls

    def _ask(self, send: Callable[..., None], timeout: float, *, waits: bool) -> Any:
        """Wait for the node's answer. Raises NodeUnavailable."""
        ends: list[tuple[Any, ...]] = []
        deadline = self._node.local_now() + timeout
        call = self._submit(
            _Call(send, deadline, lambda *answer: ends.append(answer), partial(ends.append, ()), waits=waits)
        )
        self._process.wait_until(lambda: ends, timeout + GRACE)
        self._take(call)
        if not (ends and ends[0]):
            raise NodeUnavailable("the node has not answered")
        return ends[0][0]

    def _submit(self, call: _Call) -> _Call:
        if not self._process.is_dead:
            self._unanswered.append(call)
            self._simulation.after(0.0, partial(self._send, call))
        return call

    def _send(self, call: _Call) -> None:
        if call not in self._unanswered:
            return
        left = call.deadline - self._node.local_now()
        if self._node.is_up and left > 0 and (call.waits or not call.times_sent):
            call.times_sent, call.is_at_node = call.times_sent + 1, True
            self._node.serve(lambda state: call.send(state, left, partial(self._answered, call)))
        elif call.waits and left > 0:
            self._simulation.after(min(left, 0.25) + 1e-6, partial(self._send, call))
        elif self._take(call):
            self._process.call(call.fail)

    def _answered(self, call: _Call, *answer: Any) -> None:
        self._page = self._node.state.lease.page
        if self._take(call):
            self._process.call(partial(call.done, *answer))

    def _take(self, call: _Call) -> bool:
        is_open = call in self._unanswered
        if is_open:
            self._unanswered.remove(call)
        return is_open

    def _at_node(self, action: Callable[[ConsensusState], None]) -> None:
        self._simulation.after(0.0, lambda: self._node.serve(action) if self._node.is_up else None)

    def node_ended(self) -> None:
        """The node has forgotten all calls. Those that were still on their way have an event of their own."""
        for call in self._unanswered:
            if call.is_at_node:
                call.is_at_node = False
                self._simulation.after(0.0, partial(self._send, call))

    def close(self) -> None:
        """The process has ended, so the node releases its lock."""
        self._unanswered.clear()
        if self._claimed:
            self.release_write_lock(self._claimed)
