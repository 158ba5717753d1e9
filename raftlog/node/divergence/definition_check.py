"""The node's part of comparing definitions (definitions.py): answers other hosts, and compares them while leading."""

import logging
from collections.abc import Callable
from typing import Any, Final

from raftlog.operations.divergence.definitions import TIMEOUT, Definitions, GetDefinitions, compare_definitions
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.problems import Problem, WarningCode
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import SetStatus
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.divergence")

INTERVAL: Final = 30.0  # seconds between the leader's comparisons, so that a change is reported within a minute


class DefinitionCheck(Component):
    """Answers GetDefinitions, and compares the members while this node leads. `send` also reaches this node."""

    def __init__(self, service: RaftServer, read: Callable[[], Definitions], send: SendToPeer) -> None:
        super().__init__(service.state.raft.node_id, service.died)
        self._raft = service.state.raft
        self._read = read
        self._send = send
        self._sentences: dict[str, str] = {}  # by node. The thread replaces the dict, and others read it without a lock
        self.add_thread("definitions", self._main)

    def status(self) -> dict[str, Any]:
        return {"warnings": [Problem(WarningCode.DATABASES_DIFFER, text) for text in self._sentences.values()]}

    @GetDefinitions.handler
    def _answer(self, request: GetDefinitions) -> Definitions | None:
        definitions = self._read()
        return None if definitions.summary == request.unless else definitions

    def _main(self, set_status: SetStatus) -> None:
        while self.wait_for_work(INTERVAL):
            peers = sorted(self._raft.configuration.servers.keys() - {self._node_id})
            if self._raft.leadership is None or not peers:
                self._sentences = {}
                continue
            set_status("comparing the members' definitions")
            self._compare([self._node_id, *peers])
            set_status("waiting to compare the definitions again")

    def _compare(self, node_ids: list[str]) -> None:
        report = compare_definitions(lambda node_id, request: self._send(node_id, request, TIMEOUT), node_ids)
        sentences = report.sentences()
        for node_id, text in sentences.items():
            if text != self._sentences.get(node_id):
                fields = log_fields("definitions_differ", node=self._node_id, peer=node_id, reason=text)
                logger.warning("%s: %s", self._node_id, text, extra=fields)
        self._sentences = sentences
