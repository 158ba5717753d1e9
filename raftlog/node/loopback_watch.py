"""Warns, in the log and in the status, while this node listens where other members cannot reach it."""

import logging
from typing import Any

from raftlog.conf import Settings
from raftlog.operations.loopback import loopback_problem
from raftlog.raft.server.component import Component
from raftlog.raft.server.problems import Problem, WarningCode
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import SetStatus
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")


class LoopbackWatch(Component):
    """Checks at the start and whenever the members change. It has a thread because DNS may be slow."""

    def __init__(self, settings: Settings, service: RaftServer) -> None:
        super().__init__(settings.node_id, service.died)
        self._settings = settings
        self._service = service
        # Only this component's thread changes these two.
        self._checked_members: dict[str, str] = {}
        self._problem = ""
        self.add_thread("loopback-watch", self._main)

    def on_event(self) -> None:
        self.wake()

    def status(self) -> dict[str, Any]:
        problem = self._problem
        return {"warnings": [Problem(WarningCode.LISTENS_ON_LOOPBACK, problem)] if problem else []}

    def _main(self, set_status: SetStatus) -> None:
        while True:
            set_status("resolving the members' addresses")
            self.check()
            set_status("waiting for the members to change")
            if not self.wait_for_work():
                return

    def check(self) -> None:
        servers = self._service.state.raft.configuration.servers
        members = {node_id: server.address for node_id, server in servers.items()} or dict(self._settings.members)
        if members == self._checked_members:
            return
        problem = loopback_problem(self._settings, members)
        if problem and problem != self._problem:
            fields = log_fields("listens_on_loopback", node=self._node_id, reason=problem)
            logger.warning("%s %s", self._node_id, problem, extra=fields)
        self._checked_members, self._problem = members, problem
