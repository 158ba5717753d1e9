"""Tells applications which roles each member's PostgreSQL server has (rule: roles).

A member that is down is represented by its last answer, so that a migration can still use the roles that the member had
then.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import psycopg

from raftlog.backends.postgresql.schema.roles import DescribeRoles, ServerRoles, describe_server
from raftlog.conf import Settings
from raftlog.operations.ask import in_parallel
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.server import RaftServer
from raftlog.utils import clock

PEER_TIMEOUT: Final = 3.0  # seconds
POLL: Final = 1.0  # seconds between attempts to reach a member that has never answered
REFRESH_INTERVAL: Final = 60.0  # seconds


class RoleSurvey(Component):
    """Asks the peers for their roles in the background, and remembers the answers.

    Any thread may update `_answers`, with single operations that need no lock.
    """

    def __init__(self, settings: Settings, service: RaftServer, send: SendToPeer) -> None:
        super().__init__(settings.node_id, service.died)
        self._alias = settings.database
        self._state = service.state
        self._send = send
        self._answers: dict[str, ServerRoles] = {}  # the last one of each peer
        self.add_thread("roles", self._main)

    @DescribeRoles.handler
    def _on_request(self, request: DescribeRoles) -> dict[str, ServerRoles | None]:
        answers: dict[str, ServerRoles | None] = {self._node_id: None}
        with suppress(psycopg.Error):
            answers[self._node_id] = describe_server(self._alias)
        if request.everywhere:
            peers = self._peers()
            self._refresh(peers)
            answers |= {peer: self._answers.get(peer) for peer in peers}
        return answers

    def _peers(self) -> list[str]:
        return sorted(self._state.raft.configuration.servers.keys() - {self._node_id})

    def _refresh(self, peers: list[str]) -> None:
        answers = in_parallel(
            lambda peer: self._send(peer, DescribeRoles(), PEER_TIMEOUT).get(peer), peers, PEER_TIMEOUT
        )
        self._answers.update({peer: answer for peer, answer in answers.items() if answer is not None})

    def _main(self, set_status: Callable[[str], None]) -> None:
        refresh_at = 0.0
        while self.wait_for_work(POLL):
            set_status("asking the members for their roles")
            connected = [peer for peer, sender in list(self._state.peers.items()) if sender.connected]
            if clock.monotonic() >= refresh_at:
                refresh_at = clock.monotonic() + REFRESH_INTERVAL
                self._refresh(connected)
            else:
                self._refresh([peer for peer in connected if peer not in self._answers])
            set_status("waiting to ask the members for their roles")
