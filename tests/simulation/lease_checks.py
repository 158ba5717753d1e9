"""Checks read leases after every step of a simulated node (rule: read leases).

1. No query could be stale. If a page of a host has a valid lease, it marks the tables of every entry that any host has
   applied and this one has not. That includes every acknowledged write. It holds only if the clocks are right.
2. Commits resume. A leader that keeps running does not wait for holders for long, whatever they and their clocks do.
   The leader times their leases by its own clock, so the wait must be long by that clock too.
"""

from typing import Final, NamedTuple

from raftlog.raft.consensus.entries import TRANSACTION
from raftlog.raft.consensus.quorum import majority_value
from raftlog.raft.coordinator.visibility import CHANGE_ROWS
from raftlog.raft.server.table_marks import EVERYTHING
from tests.simulation.safety import Violation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation

# In multiples of the leader's vote_hold. One holder takes at most 1.4, but a second one may get stuck meanwhile.
LONGEST_STALL: Final = 4.0


class _Stall(NamedTuple):
    """A majority has had the first uncommitted entry since the virtual time `since`."""

    term: int
    first_index: int
    since: float
    local_since: float  # the same moment on the leader's clock


class LeaseChecks:
    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._marks: list[int] = []  # index - 1 -> the marks that the entry needs, for all that a host has applied
        self._stalls: dict[str, _Stall] = {}  # by leader

    def after_step(self, node: SimulatedNode) -> None:
        """Raises Violation."""
        simulation = self._simulation
        if not simulation.profile.has_leases:
            return
        self._check_commits(node)
        if simulation.profile.has_wrong_clocks:
            return
        applied, known = simulation.safety.applied, len(self._marks)
        while len(self._marks) + 1 in applied:
            self._marks.append(self._marks_of(applied[len(self._marks) + 1][1]))
        for each in simulation.nodes_in_order if len(self._marks) > known else [node]:
            self._check_pages(each)

    def _marks_of(self, payload: bytes) -> int:
        if payload[0] == TRANSACTION:
            return self._simulation.workload.marks_of_transaction(payload)
        return EVERYTHING if payload[0] in CHANGE_ROWS else 0

    def _check_pages(self, node: SimulatedNode) -> None:
        for lease in node.leases.valid_leases():
            for index in range(node.leases.applied_index + 1, len(self._marks) + 1):
                if self._marks[index - 1] & ~lease.marks:
                    raise Violation(
                        "a lease marks what its host lacks",
                        f"{node.node_id} lacks entry {index}, which another host shows, but its lease lasts for "
                        f"another {lease.until - node.local_now():.3f} s and does not mark that entry's tables",
                    )

    def _check_commits(self, node: SimulatedNode) -> None:
        raft, now = node.raft, self._simulation.now
        if raft.leadership is None:
            return
        stall = self._stalls.get(node.node_id)
        if stall is not None and stall.term == raft.current_term and stall.first_index > raft.commit_index:
            running_for = now - max(stall.since, node.paused_until, node.busy_until)
            seconds = min(running_for, node.local_now() - stall.local_since)
            if seconds > LONGEST_STALL * raft.settings.vote_hold:
                text = f"a majority has had entry {stall.first_index} for {seconds:.2f} s; {node.node_id} still waits"
                raise Violation("commits resume", text)
        matches = {peer: each.match_index for peer, each in raft.progress.items() if not each.recovery_id}
        index = majority_value(raft.configuration, matches | {node.node_id: raft.log.stable_index}, 0)
        if index <= raft.commit_index or not raft.leadership.granted_leases:
            self._stalls.pop(node.node_id, None)
        elif stall is None or stall.term != raft.current_term or stall.first_index <= raft.commit_index:
            self._stalls[node.node_id] = _Stall(raft.current_term, raft.commit_index + 1, now, node.local_now())
            self._simulation.count("commits that wait for a holder")
