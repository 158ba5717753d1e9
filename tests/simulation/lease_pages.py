"""The lease pages that the applications of a simulated host can read (raft/server/lease_page.py)."""

import random
from math import inf
from typing import Final

from raftlog.raft.consensus.messages import AppendEntries
from raftlog.raft.server.lease_page import LeasePage, ReadLease
lazy from tests.simulation.simulated_node import SimulatedNode

BUSY_SHARE: Final = 0.7  # of all hosts


class LeasePages:
    """The page of the node's newest process, and those of earlier ones, which applications may still be using."""

    def __init__(self, node: SimulatedNode, rng: random.Random) -> None:
        self._node = node
        self.pages: list[LeasePage] = []  # oldest first
        # Whether applications other than the simulated clients read all the time, so that the host wants a lease.
        self.is_busy = rng.random() < BUSY_SHARE
        self.idle_until = 0.0  # the virtual time until which nobody asks for a lease
        self.last_grant: AppendEntries | None = None  # the newest message with one, for faults that deliver it again
        self._applied_at_end = 0  # the database's applied index when the node's process last ended

    @property
    def is_idle(self) -> bool:
        return self._node.simulation.now < self.idle_until

    @property
    def applied_index(self) -> int:
        """The last entry that a query sees. A state machine may not know that while its node is down."""
        return max(self._applied_at_end, self._node.machine.last_applied)

    def valid_leases(self) -> list[ReadLease]:
        """What a query could rely on now. Unlike a query, this does not make the host want a lease."""
        now = self._node.local_now()
        return [lease for page in self.pages if now < (lease := page._consistent_lease()).until]

    def add(self, page: LeasePage) -> None:
        self.pages = [*self.pages[-2:], page]

    def keep_reading(self) -> None:
        if self.is_busy and not self.is_idle:
            self.pages[-1].want(self._node.local_now())

    def stop_reading(self, seconds: float) -> None:
        """Have the node find that nobody has read for a long time."""
        self.idle_until = self._node.simulation.now + seconds
        for page in self.pages:
            page.want(-inf)

    def node_ended(self) -> None:
        self._applied_at_end = self.applied_index

    def applications_ended(self) -> None:
        self.pages, self._applied_at_end = [], 0
