"""Three real nodes behind an alias, each with its own database. They run in this process, or in three others.

The first entry starts them. By then the test runner has made the database of node a.
"""

import threading
from typing import Any

from django.db import connections
from django.db.utils import load_backend

from raftlog.client import propose
from raftlog.client.node_log import NodeLog, use_log
from raftlog.conf import load_settings
from raftlog.node.local_proposer import local_proposer
from raftlog.node.node import Node
from raftlog.raft.server.ports import Proposer
from raftlog.testing.cluster.network import MemoryNetwork
from raftlog.testing.processes import ProcessCluster
from raftlog.utils import clock
from suite_child.contents import different
from suite_child.environment import DIRECTORY, NODES, RAFTLOG, VENDOR, look_at, node_database, node_directory
from suite_child.postgresql import drop_databases, make_databases

WAIT_TIMEOUT = 120.0  # seconds for the slowest node to apply what the fastest has


class CountingLog(NodeLog):
    """The log of a real cluster, which also counts the entries."""

    def __init__(self, copies: Copies) -> None:
        super().__init__()
        self._copies = copies

    def commit(self, write_set, body, applier=None, lock=None):
        self._copies.entries += 1
        self._copies.rows += write_set.row_count
        return super().commit(write_set, body, applier, lock)


class Copies:
    """The databases of three nodes. The thread of the tests changes all fields, since it alone writes and compares."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self.entries = self.rows = self.comparisons = 0  # counts for the report
        self.unequal: list[str] = []  # a text for each difference between the nodes
        self._is_started = False  # from the first entry until close()
        self._files: list[Any] = []  # the nodes' databases, opened by the first comparison
        self._compared = 0  # the entry at which they were compared last
        self._log = CountingLog(self)
        use_log(alias, self._log)
        propose.set_proposer_factory(self._proposer)

    def _proposer(self) -> Proposer:
        """Called once, under a lock, when the first entry is proposed."""
        if VENDOR == "postgresql":
            make_databases([node_database(name) for name in NODES[1:]])
        proposer = self.start()
        self._is_started = True
        return proposer

    def start(self) -> Proposer:
        """Start the nodes. Returns the proposer of node a."""
        raise NotImplementedError

    def stop(self) -> None:
        raise NotImplementedError

    def failures(self) -> list[str]:
        raise NotImplementedError

    def compare(self, moment: str) -> None:
        """Compare all that the three databases hold, once all have applied the same entries."""
        if not self._is_started:
            return
        if not self._files:
            self._files = [look_at(node_database(name)) for name in NODES]
        self.unequal += [f"{moment}: {words}" for words in self.failures()]
        # PostgreSQL's primary has a commit's rows before any node records its index, so equal indices are not enough.
        committed = 0 if self.failures() else self._log.read_index()
        deadline = clock.monotonic() + WAIT_TIMEOUT
        while clock.monotonic() < deadline and not self.failures():
            before = [file.applied_index() for file in self._files]
            if len(set(before)) > 1 or before[0] < committed:
                clock.sleep(0.0005)
                continue
            if before[0] == self._compared:
                return
            first, *others = [file.contents() for file in self._files]
            if before != [file.applied_index() for file in self._files]:  # a new leader's first entry came meanwhile
                continue
            self._compared = before[0]
            self.comparisons += 1
            for name, found in zip(NODES[1:], others, strict=True):
                if names := different(first, found):
                    self.unequal.append(f"{moment}: node {name} differs in {names}")
            return
        self.unequal.append(f"{moment}: applied indices {[file.applied_index() for file in self._files]}")

    def close(self) -> None:
        for file in self._files:
            file.close()
        self._files = []
        if self._is_started:
            self._is_started = False
            propose.set_proposer_factory(None)
            self.stop()
            if VENDOR == "postgresql":
                drop_databases([node_database(name) for name in NODES[1:]])


class NodeCopies(Copies):
    """Three `Node`s in this process, with real directories, on a network in memory."""

    def start(self) -> Proposer:
        self._network = MemoryNetwork()
        self._nodes: dict[str, Node] = {}
        use_databases_by_thread(self.alias)
        for name in NODES:
            # This thread's connections may be in the middle of a commit, so that another thread starts the node.
            starting = threading.Thread(target=self._start, args=(name,), name=f"raftlog-{name}-start")
            starting.start()
            starting.join()
        return self._nodes["a"].service

    def _start(self, name: str) -> None:
        settings = load_settings({**RAFTLOG, "NODE_ID": name, "DATA_DIR": str(node_directory(name))})
        node = Node(settings, channel_factory=self._network.channel_factory(name))
        node.start()
        self._network.register(name, node.service)
        self._nodes[name] = node

    def stop(self) -> None:
        for node in self._nodes.values():
            node.stop()
        self._network.close()

    def failures(self) -> list[str]:
        return [node.failure for node in self._nodes.values() if node.failed.is_set()]


def use_databases_by_thread(alias: str) -> None:
    """In the threads of nodes b and c, the alias leads to the node's own database, as on a host of its own."""
    create = connections.create_connection

    def create_connection(asked: str) -> Any:
        node = threading.current_thread().name.removeprefix("raftlog-")[:2]
        if asked != alias or node not in [f"{name}-" for name in NODES[1:]]:
            return create(asked)
        settings = {**connections.settings[alias], "NAME": node_database(node[0])}
        return load_backend(settings["ENGINE"]).DatabaseWrapper(settings, alias)

    connections.create_connection = create_connection


class ProcessCopies(Copies):
    """Three processes of `manage.py raft run`. This process is an application on the host of node a."""

    def start(self) -> Proposer:
        self._cluster = ProcessCluster(
            len(NODES),
            DIRECTORY,
            settings_module="suite_child.settings_node",
            options={key: RAFTLOG[key] for key in ("CLUSTER", "SECRET_KEYS", "PROPOSAL_TIMEOUT", "ELECTION_TIMEOUT")},
        )
        self._cluster.start()
        self._cluster.wait_for_leader(timeout=WAIT_TIMEOUT)
        return local_proposer()

    def stop(self) -> None:
        self._cluster.close()

    def failures(self) -> list[str]:
        return [f"node {node.node_id} ended:\n{node.output()}" for node in self._cluster if node.has_died]
