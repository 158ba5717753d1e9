"""One node of an in-process cluster, with its own data directory and database."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.conf import Settings
from raftlog.exceptions.apply import ApplyStopped
from raftlog.node.node import Node
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.state import Role
from raftlog.raft.log.storage import Storage
from raftlog.raft.server.component import Component
from raftlog.raft.server.ports import MaintenanceHooks, Outcome
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import STOP_TIMEOUT
from raftlog.testing.cluster.network import MemoryNetwork


class GatedMachine(DatabaseStateMachine):
    """A state machine that applies nothing while its gate is shut."""

    gate: threading.Event  # ClusterNode.gate

    def apply(self, batch: EntryBatch) -> list[Outcome]:
        while not self.gate.wait(0.02):
            if self._stopping.is_set():
                raise ApplyStopped("stopped while it was paused")  # a stopping node drops this error
        return super().apply(batch)


class Maintenance(MaintenanceHooks):
    """Lets applications use the database once it has caught up with the log."""

    def __init__(self, machine: DatabaseStateMachine) -> None:
        self._machine = machine

    def caught_up(self) -> None:
        self._machine.caught_up()


class BareNode(Node):
    """A node without the snapshot and comparison components, which would contact peers over real sockets."""

    def _make_components(self, service: RaftServer, storage: Storage, machine: Any) -> Iterator[Component]:
        service.maintenance = Maintenance(machine)
        return iter(())


class ClusterNode:
    """A node that can start again after kill() or stop(). Only the Cluster's thread changes the node."""

    def __init__(self, settings: Settings, network: MemoryNetwork) -> None:
        self.name = settings.node_id
        self._settings = settings
        self._network = network
        self.gate = threading.Event()  # clear before the first start, and while the node is paused
        self.is_running = False  # from start() to stop(), even if a thread of the node has failed
        # Each start() recreates these three.
        self.server: RaftServer
        self.machine: GatedMachine
        self._node: Node

    @property
    def failure(self) -> str:
        """The name of a thread that has failed, and that thread's error. "" if none has."""
        return self.server.failure if self.is_running else ""

    @property
    def leads(self) -> bool:
        """Whether the node leads, and has committed an entry of its term."""
        if not self.is_running:
            return False
        raft = self.server.state.raft
        return raft.role is Role.LEADER and raft.log.term_at(raft.commit_index) == raft.current_term

    def start(self) -> None:
        """Start the node in a thread named after it, because the calling thread is connected to another database."""
        with ThreadPoolExecutor(thread_name_prefix=f"raftlog-{self.name}-start") as pool:
            pool.submit(self._start).result()

    def _start(self) -> None:
        self.gate.set()
        self.machine = GatedMachine(self._settings.database)
        self.machine.gate = self.gate
        channels = self._network.channel_factory(self.name)
        self._node = BareNode(self._settings, state_machine=self.machine, channel_factory=channels)
        self._node.start()
        self.server = self._node.service
        self._network.register(self.name, self.server)
        self.is_running = True

    def kill(self) -> None:
        """Cut the node off, so that it sends nothing more, and stop it."""
        self._network.crash(self.name)
        self.stop()

    def stop(self) -> None:
        """Stop the node if it runs. Raises AssertionError if one of its threads does not end."""
        if not self.is_running:
            return
        self.is_running = False
        self._node.stop()
        if unfinished := [thread.name for thread in self._node.threads() if not thread.join(0)]:
            raise AssertionError(
                f"these threads did not end within {STOP_TIMEOUT:g} s: {', '.join(unfinished)}. "
                "Look for a command or a receiver that blocks"
            )
