"""Coordinator is the package's interface to ConsensusState, and exchanges the requests and responses between nodes."""

from collections.abc import Iterable
from math import inf
from typing import Final

from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.reads import counted_incarnation, proves_leadership
from raftlog.raft.consensus.state import Role
from raftlog.raft.coordinator.claims import Claims
from raftlog.raft.coordinator.keys import AllocationDone, Allocations, Sequences
from raftlog.raft.coordinator.lock_table import LockTable
from raftlog.raft.coordinator.messages import (
    Callbacks,
    ClaimAnswer,
    CoordinatorRequest,
    CoordinatorResponse,
    KeyRequest,
    WriteLockClaim,
)
from raftlog.raft.coordinator.reads import Reads
from raftlog.raft.coordinator.visibility import changes_no_rows

RESEND_INTERVAL: Final = 0.25  # seconds


class Coordinator:
    """One node's reads, claims and allocations and, while the node leads, the locks and sequences of the cluster.

    `first_id` must be higher after each restart.
    """

    def __init__(self, raft: Raft, first_id: int) -> None:
        self._raft = raft
        # For this node's callers.
        self.reads = Reads(raft)
        self.claims = Claims(raft)
        self._allocations = Allocations(first_id)
        self._resend_at = inf
        # On the leader.
        self.locks = LockTable()
        self._sequences = Sequences(raft.current_term)
        self._requests: dict[str, CoordinatorRequest] = {}  # each node's last one
        self._owed_response: set[str] = set()

    def has_work(self, now: float) -> bool:
        """Return whether respond() has something to do, apart from what is due at `lock_deadline`."""
        return self.request_at <= now or bool(self._owed_response) or self.claims.has_work or self.locks.has_work

    @property
    def waits_for_apply(self) -> bool:
        return bool(self.reads.waiting_for_apply) or self.claims.is_waiting

    # The caller's node

    def allocate(self, key_request: KeyRequest, deadline: float, done: AllocationDone) -> None:
        self._allocations.add(key_request, deadline, done)
        self.resend()

    def resend(self) -> None:
        """Make the next request due now."""
        self._resend_at = -inf

    @property
    def request_at(self) -> float:
        """When the next request is due."""
        return -inf if self.claims.has_changed else self._resend_at

    def take_requests(self, peer: str, now: float, *, with_proposal: bool = False) -> list[CoordinatorRequest]:
        """Return the request to send to `peer` now, if it leads and one is due or can share a proposal's frame."""
        raft, is_due = self._raft, self.request_at <= now
        if peer != raft.leader_id or not (is_due or (with_proposal and self.claims.has_delayed)):
            return []
        allocations = {each: pending.request for each, pending in self._allocations.pending.items()}
        if is_due:  # any other request gets no response, and so must not postpone the next one that does
            self._resend_at = now + RESEND_INTERVAL if self.claims.open or allocations else inf
        claims, incarnation = self.claims.to_send(now), counted_incarnation(raft)
        return [
            CoordinatorRequest(raft.current_term, raft.node_id, peer, claims, allocations, now, incarnation, is_due)
        ]

    def ask_itself(self, now: float) -> None:
        for request in self.take_requests(self._raft.node_id, now):
            self.receive_request(request, now)

    def receive_response(self, response: CoordinatorResponse, now: float) -> Callbacks:
        if response.term != self._raft.current_term:
            return []
        self.claims.receive(response, now)
        ended = self._allocations.receive(response.allocated)
        if not (self.claims.open or self._allocations.pending or self._resend_at == -inf):
            self._resend_at = inf
        return ended

    # The leader

    def receive_request(self, request: CoordinatorRequest, now: float) -> None:
        """Update the lock table and the sequences from a node's request.

        A node that does not lead ignores the request. The sender repeats it on hearing of the next leader.
        """
        sender = request.sender
        if self._raft.role is not Role.LEADER or request.term != self._raft.current_term:
            return
        self._requests[sender] = request
        self._sequences.update(sender, request.allocations)
        self.locks.update(sender, request.claims, self._is_intact, now)
        if (request.claims and request.needs_response) or request.allocations:
            self._owed_response.add(sender)

    def forget(self, node_id: str) -> None:
        """Drop the last request of a node that has left. Its claims expire by themselves."""
        self._requests.pop(node_id, None)
        self._sequences.allocated.pop(node_id, None)

    def _is_intact(self, claim: WriteLockClaim) -> bool:
        """Return whether a claim's earlier grant is still valid, because no entry has changed rows since.

        A schema lock always counts as valid. It has entries of its own, and each is rejected if others have written
        before that entry.
        """
        log = self._raft.log
        return claim.is_schema_lock or changes_no_rows(log, claim.granted_at, log.last_index)

    def respond(self, now: float) -> tuple[list[CoordinatorResponse], Callbacks]:
        """Grant the lock if it is free. Return the responses to other nodes, and the answers to local callers."""
        raft = self._raft
        if (granted := self.locks.grant(raft.log.last_index, now)) is not None:
            self._owed_response.add(granted.node_id)
            raft.expect_commit(granted.node_id, granted.index)  # the holder begins once its host has applied that index
        responses = {
            node: self._response(each, now) for node, each in self._requests.items() if node in self._owed_response
        }
        self._owed_response.clear()
        own = responses.pop(raft.node_id, None)
        answers = self.receive_response(own, now) if own else []
        return list(responses.values()), answers + self.claims.take_ready(now)

    def _response(self, request: CoordinatorRequest, now: float) -> CoordinatorResponse:
        raft, node, holder = self._raft, request.sender, self.locks.holder
        return CoordinatorResponse(
            raft.current_term,
            raft.node_id,
            node,
            granted=self.locks.granted_to(node),
            allocated=self._sequences.allocated[node],
            holder=holder.describe(now) if holder else "",
            sent_at=request.sent_at,
            is_fresh=self._leads(request),
        )

    def _leads(self, request: CoordinatorRequest) -> bool:
        """Return whether no other leader can have committed anything before the node's granted claims were made.

        A holder begins only when the entry of its grant is committed. If this leader appended that entry after the
        claim had arrived, a majority still followed this leader then, which is all that a heartbeat round would prove.
        The other proof is that of reads. The leader's lease is not used, because no write may depend on a clock.
        """
        is_proved = self.locks.has_granted_at_later_entries(request.sender)
        return is_proved or proves_leadership(self._raft, request, request.incarnation)

    # Both

    def leadership_changed(self, connected: Iterable[str], now: float) -> None:
        """Start over. A new leader grants no write lock before the `connected` peers have listed their claims."""
        raft = self._raft
        self.locks.start_over(connected if raft.role is Role.LEADER else (), now + raft.settings.election_timeout / 2)
        self._sequences = Sequences(raft.current_term)
        self._requests.clear()
        self._owed_response.clear()
        self.claims.leadership_changed(now)
        self.resend()
        self.ask_itself(now)  # before its own proposals can overtake a holder

    @property
    def lock_deadline(self) -> float:
        """When a request is repeated, or a claim or lock expires. A request after a change is sent without a timer."""
        resend_at = self.request_at if self._raft.leader_id and self.request_at > -inf else inf
        return min(resend_at, self.claims.next_deadline, self.locks.deadline)

    @property
    def next_deadline(self) -> float:
        return min(self.lock_deadline, self.reads.next_deadline, self._allocations.next_deadline)

    def expire(self, now: float) -> Callbacks:
        """Fail the reads and allocations whose deadline has passed. respond() does that for claims."""
        return self.reads.expire(now) + self._allocations.expire(now)

    def stop(self, refusal: ClaimAnswer) -> Callbacks:
        """Fail every caller, because the node is shutting down or has stopped serving."""
        return self.reads.end_all(refusal.reason) + self._allocations.expire(inf) + self.claims.stop(refusal)
