"""Nodes with a real BackupSchedule and a real database. Elections and replication are scripted."""

import random
from collections.abc import Callable
from contextlib import closing

from raftlog.apply.transactions.write_set import Deletes, Updates
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.schedule import BackupSchedule
from raftlog.operations.inspection.committed_log import CommittedLog
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD, EntryBatch, Run
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import Role
from raftlog.raft.log.raft_log import load_raft_log
from raftlog.raft.server.monitor import Monitor
from tests.apply.log import LogWriter, changing, inserting
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item
from tests.contrib.backups.cycle.host import Host
from tests.contrib.backups.cycle.oracle import Entry, Rows, Timeline
from tests.raft.log.memory import MemoryLog

STOCK_COLUMN = 2


def batch_of(entry: Entry) -> EntryBatch:
    return EntryBatch(entry.index, [Run(1, entry.term, entry.time)], [entry.payload])


class SimulatedNode:
    """For CommittedLog, this also stands in for the RaftServer, its state and its Raft core."""

    node_id = "a"
    stopping = False

    def __init__(self, cluster: SimulatedCluster, host: Host, base: LogBase) -> None:
        self.state = self.raft = self
        self.monitor = Monitor()
        self.cluster = cluster
        self.host = host
        self.configuration = cluster.configuration
        self.incarnation = cluster.configuration.servers[self.node_id].incarnation
        self.log_store = MemoryLog()
        self.log_store.reset_to(base)
        self.commit_index = base.index
        self.restart()
        self.receive(len(cluster.entries))
        self.apply()

    @property
    def log(self):
        return load_raft_log(self.log_store)

    def read(self, timeout: float, answer: Callable[[int, str], None]) -> None:
        """A linearizable read, which fails on a deposed leader."""
        answer(self.commit_index if self is self.cluster.leader else 0, "")

    def call_locked(self, action: Callable[[SimulatedNode, float], object]) -> None:
        action(self, 0.0)

    def log_time(self, now: float) -> int:
        return self.cluster.tick()

    def propose_no_op(self, now: float) -> None:
        """The entries of a deposed leader are lost."""
        if self is self.cluster.leader:
            self.cluster.commit_without_changes(NO_OP_PAYLOAD, self.log_time(now))

    def restart(self) -> None:
        self.role = Role.FOLLOWER
        self.schedule = BackupSchedule(self.host.settings, CommittedLog(self), self.describe, lambda *death: None)

    def receive(self, commit_index: int) -> None:
        """Follow the leader, whose entries replace any uncommitted ones."""
        self.role = Role.FOLLOWER
        self.log_store.truncate_from(self.commit_index + 1)
        for entry in self.cluster.entries[self.commit_index :]:
            self.log_store.append(batch_of(entry))
        self.commit_index = commit_index

    def apply(self) -> None:
        entries = self.cluster.entries[: self.commit_index]
        with self.host.activated(), closing(new_machine()) as machine:
            for entry in entries[machine.last_applied :]:
                machine.apply(batch_of(entry))
        assert self.host.rows() == entries[-1].rows, "the oracle disagrees with a running node"

    def describe(self, index: int) -> LogBase:
        if not self.log_store.base.index <= index <= self.commit_index:
            raise BackupError(f"the log does not contain entry {index}")
        entry, base = self.cluster.entries[index - 1], self.log.base_at(index)
        return LogBase(index, entry.term, entry.time, base.configuration_index, base.configuration, entry.term)

    def compact(self, index: int) -> None:
        index = min(index, self.commit_index, self.schedule.log_must_keep_after())
        if index > self.log_store.base.index:
            self.log_store.compact_to(self.describe(index))


class SimulatedCluster:
    """Call add_node() and elect() first. `tick` advances the clock and returns the time."""

    def __init__(
        self, timeline: Timeline, configuration: Configuration, generator: random.Random, tick: Callable[[], int]
    ) -> None:
        self.timeline = timeline
        self.entries = timeline.entries
        self.configuration = configuration
        self.nodes: list[SimulatedNode] = []
        self._random = generator
        self.tick = tick
        self._term = self.entries[-1].term

    def add_node(self, host: Host, base: LogBase) -> None:
        self.nodes.append(SimulatedNode(self, host, base))

    def elect(self, node: SimulatedNode) -> None:
        """The former leader believes that it leads until it restarts or receives entries."""
        node.receive(len(self.entries))
        node.role = Role.LEADER
        self.leader = node
        self._term += 1
        self._client = LogWriter(self._random.randbytes(16)).open()
        for payload in (NO_OP_PAYLOAD, *self._client.payloads):
            self.commit_without_changes(payload, self.tick())

    def commit_without_changes(self, payload: bytes, time: int) -> None:
        self._commit(self._append(payload, self.entries[-1].rows, time))

    def write(self, count: int) -> None:
        """Commit and acknowledge transactions that share one log time."""
        time = self.tick()
        for _ in range(count):
            self._commit(self._append(*self._random_transaction(), time))

    def write_uncommitted(self) -> None:
        """Append an entry that only the leader gets. An election must follow."""
        self._append(*self._random_transaction(), self.tick())

    def replicate_to(self, node: SimulatedNode) -> None:
        base = self.leader.log_store.base
        if node.commit_index < base.index:  # the follower installs a snapshot
            node.log_store.reset_to(base)
            node.commit_index = base.index
        node.receive(self._random.randint(node.commit_index, len(self.entries)))

    def _append(self, payload: bytes, rows: Rows, time: int) -> Entry:
        entry = Entry(len(self.entries) + 1, self._term, time, payload, rows)
        self.leader.log_store.append(batch_of(entry))
        return entry

    def _commit(self, entry: Entry) -> None:
        self.entries.append(entry)
        self.leader.commit_index = entry.index

    def _random_transaction(self) -> tuple[bytes, Rows]:
        rows, base = dict(self.entries[-1].rows), len(self.entries)
        stock = self._random.randrange(1_000_000)
        kind = self._random.choice(["insert", "insert", "update", "delete"]) if rows else "insert"
        key = base if kind == "insert" else self._random.choice(list(rows))
        if kind == "insert":
            rows[key] = stock
            write_set = inserting(Item(pk=key, name=f"item {key}", stock=stock), base=base)
        elif kind == "update":
            rows[key] = stock
            write_set = changing(Item, Updates(0, [STOCK_COLUMN], [[key, b"", stock]]), base=base)
        else:
            del rows[key]
            write_set = changing(Item, Deletes(0, [[key, b""]]), base=base)
        return self._client.add(write_set), rows
