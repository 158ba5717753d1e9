"""Decides which voter restarts next, so that two are never away at once.

A node first announces that it wants the turn, and then asks every other voter whether that one wants it too. Of two
nodes that do so together, at least one hears of the other. Nothing is stored, so a node that dies keeps no turn; the
others then wait because it does not answer.

The order makes commands run the new code early, and moves the leadership only once. A follower restarts first, the
leader hands over to it, and the rest follow.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from functools import partial
from typing import Final

import msgspec

from raftlog.operations.ask import in_parallel
from raftlog.raft.server.node_request import NodeRequest, SendToPeer
from raftlog.raft.server.server import RaftServer
from raftlog.utils import clock

ANSWER_TIMEOUT: Final = 5.0  # seconds, which include the voter's readiness check


class Stage(StrEnum):
    """How far a node is with a release. The values are sent between nodes."""

    CURRENT = "current"  # it runs the release that its host has
    STALE = "stale"  # it does not, and will not restart until something else happens
    PENDING = "pending"  # it is checking the release, or waiting to restart


class VoterState(msgspec.Struct, frozen=True):
    stage: str
    uptime: float  # seconds
    wants_turn: bool = False
    not_ready: str = ""  # why it could not serve its host


class GetVoterState(NodeRequest[VoterState], frozen=True, tag="voter_state"):
    checks_readiness: bool = False


class Postponed(Exception):
    """The node cannot restart yet. The message completes the words "it waits for"."""


class Turns:
    """Agrees with the other voters on whose turn it is to restart.

    One thread calls the methods, and any may call the handler. `why_not_ready` runs the readiness check.
    """

    def __init__(self, service: RaftServer, send: SendToPeer, why_not_ready: Callable[[], str]) -> None:
        self._raft = service.state.raft
        self._send = send
        self._why_not_ready = why_not_ready
        self._started_at = clock.monotonic()
        self.stage = Stage.CURRENT
        self.wants_turn = False

    def other_voters(self) -> list[str]:
        return sorted(self._raft.configuration.all_voters - {self._raft.node_id})

    def check_order(self) -> list[str]:
        """Raise Postponed if another voter should go first. Return the current voters, the last to start first."""
        voters = self._ask(GetVoterState())
        current = [node_id for node_id, voter in voters.items() if voter.stage == Stage.CURRENT]
        pending = [node_id for node_id, voter in voters.items() if voter.stage == Stage.PENDING]
        leader = self._raft.leader_id
        if leader == self._raft.node_id and pending and not current:
            raise Postponed(f"{' or '.join(pending)} to restart first")
        if leader in pending and current:
            raise Postponed(f"{leader} to hand over the leadership")
        return sorted(current, key=lambda node_id: voters[node_id].uptime)

    @contextmanager
    def taken(self) -> Iterator[None]:
        """Hold the turn during the block. Raises Postponed."""
        self.wants_turn = True
        try:
            self.confirm()
            yield
        finally:
            self.wants_turn = False

    def confirm(self) -> None:
        """Raise Postponed unless all other voters are ready, and none wants the turn."""
        for node_id, voter in self._ask(GetVoterState(checks_readiness=True)).items():
            if voter.not_ready:
                raise Postponed(f"the voter {node_id}, which is not ready ({voter.not_ready})")

    def _ask(self, request: GetVoterState) -> dict[str, VoterState]:
        """Ask the other voters. Raises Postponed if one is away, or about to be."""
        if not self._raft.configuration.servers:
            return {}  # the node waits to be added
        others = self.other_voters()
        voters = in_parallel(partial(self._ask_one, request), others)
        for node_id in others:
            if node_id not in voters:
                raise Postponed(f"the voter {node_id}, which does not answer, or runs an earlier raftlog")
            if voters[node_id].wants_turn:
                raise Postponed(f"the voter {node_id} to restart")
        return voters

    def _ask_one(self, request: GetVoterState, node_id: str) -> VoterState:
        return self._send(node_id, request, ANSWER_TIMEOUT)

    @GetVoterState.handler
    def _state(self, request: GetVoterState) -> VoterState:
        # The wish is read first. A node gives it up only when it stays, or when its readiness check says "stopping".
        wants_turn = self.wants_turn
        not_ready = self._why_not_ready() if request.checks_readiness and not wants_turn else ""
        return VoterState(self.stage, clock.monotonic() - self._started_at, wants_turn, not_ready)
