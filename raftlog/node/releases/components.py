"""Assembles the components with which the node of `raft run` follows releases."""

from raftlog.node.node import Node
from raftlog.node.releases.launch import Launch
from raftlog.node.releases.restart import Restart
from raftlog.node.releases.turns import Turns
from raftlog.node.releases.watch import ReleaseWatch
from raftlog.node.releases.work import HostWork
from raftlog.node.stop_request import StopRequest
from raftlog.node.worker.dispatcher import CommandDispatcher
from raftlog.raft.server.component import Component
from raftlog.raft.server.server import RaftServer


def release_components(
    launch: Launch, stop: StopRequest, node: Node, service: RaftServer, commands: CommandDispatcher
) -> list[Component]:
    """Return the components for a node that is being assembled."""
    settings, running = node.settings, _RunningNode(node, stop)
    turns = Turns(service, node.send_to_member, running.why_not_ready)
    restart = Restart(settings, service, commands, turns, node.send_to_member, running)
    watch = ReleaseWatch(settings, launch, turns, restart, running, service.died)
    watch.isolate()  # the node can do without it
    commands.is_restart_expected = watch.is_restart_expected
    return [HostWork(settings.node_id, settings.data_dir, service.died), watch]


class _RunningNode:
    """Implements restart.RunningNode."""

    def __init__(self, node: Node, stop: StopRequest) -> None:
        self._node = node
        self._stop = stop

    def is_primary(self) -> bool:
        primary = self._node.status().primary
        return primary is not None and primary.node_id == self._node.settings.node_id

    def is_stopping(self) -> bool:
        return self._stop.asked.is_set() or self._node.readiness.is_stopping

    def restart(self) -> None:
        self._node.readiness.is_stopping = True  # which keeps the other voters waiting from now on
        self._stop.restart()

    def why_not_ready(self) -> str:
        reasons = self._node.readiness.not_ready_reasons(self._node.status())
        return ", ".join(reason.name.replace("_", " ") for reason in reasons)
