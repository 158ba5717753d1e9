"""raftlog's side: three real nodes in this process, each of which lags as far as it can."""

import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from math import inf
from typing import Any

from raftlog.client import read_rounds
from raftlog.raft.server.apply_pace import NOW, ApplyPace
from raftlog.testing.cluster.cluster import RaftCluster
from tests.differential.concurrent.client import Client
from tests.differential.concurrent.play import HOSTS, LONGEST, Side
from tests.differential.concurrent.run import Disturbed
from tests.differential.concurrent.sqlite import schema
from tests.simulation.mutation import patched


def state_of(cluster: RaftCluster, node: str) -> Any:
    return cluster._node(node).server.state


@contextmanager
def lagging() -> Iterator[None]:
    """Nodes apply entries only while a local caller waits, so a read that does not wait is certain to be stale."""
    with (
        patched(ApplyPace, "due_at", lambda self, count, *, is_awaited: NOW if is_awaited else inf),
        # Each host remembers its last confirmation, as its own process would.
        patched(read_rounds, "_rounds_of", cache(read_rounds.ReadRounds)),
    ):
        yield


def catch_up(cluster: RaftCluster) -> None:
    """Wait until every node has applied every entry. A read makes it do so at once."""
    for node in cluster.names:
        cluster._node(node).server.read(LONGEST, lambda index, reason: None)
    cluster.wait_applied(timeout=LONGEST)


class Hosts(Side):
    """Waits are read from the leader's queue, never guessed from the time that has passed."""

    names = schema.NAMES

    def __init__(self, cluster: RaftCluster) -> None:
        super().__init__()
        self._cluster = cluster
        self._nodes = [cluster.leader(timeout=LONGEST), *cluster.followers()]
        self._term = self._newest_term()

    def _newest_term(self) -> int:
        return max(state_of(self._cluster, node).raft.current_term for node in self._nodes)

    def check_leader(self) -> None:
        if self._newest_term() != self._term:
            raise Disturbed

    def connected(self, host: int) -> AbstractContextManager[None]:
        return self._cluster.on(self._nodes[host])

    def settle(self, resumed: Client) -> None:
        self.wait_for(self._has_settled)

    def _has_settled(self) -> bool:
        self.check_leader()
        running = self.running()
        if any(client.step is not None and client.step.kind == "timeout" for client in running):
            return False
        # Releases and withdrawals reach the leader later, so its view must also agree with that of the clients.
        holders = {self._nodes[client.host] for client in self.clients if client not in running and _has_lock(client)}
        waiters = {self._nodes[client.host] for client in running}
        return self._at_leader() == (holders, waiters) and bool(holders or not waiters)

    def _at_leader(self) -> tuple[set[str], set[str]]:
        """The node that has the lock, if any, and the nodes whose requests or entries wait for it."""
        state = state_of(self._cluster, self._nodes[0])
        with state.monitor:
            queue = state.coordinator.locks
            waiters = {waiting.node_id for waiting in queue.waiting}
            waiters |= {held.peer or self._nodes[0] for held in queue.held_back}
            return {queue.holder.node_id} if queue.holder else set(), waiters

    def is_locked(self) -> bool:
        return bool(self._at_leader()[0])

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def contents(self) -> tuple[str, ...]:
        catch_up(self._cluster)
        first, *others = [schema.contents(self._cluster.path(node)) for node in self._nodes]
        differing = [
            f"on {host}, {table}"
            for host, tables in zip(HOSTS[1:], others, strict=True)
            for table in tables
            if table not in first
        ]
        return (*first, *differing)


def _has_lock(client: Client) -> bool:
    raw = client.connection.connection
    return raw is not None and raw.transaction.cluster_lock.held is not None
