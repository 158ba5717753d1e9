"""Logs once that a voter is away, and once that it is back."""

import logging
from typing import Final

from raftlog.raft.consensus.quorum import majority_of
from raftlog.raft.server.component import Component
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import SetStatus
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

INTERVAL: Final = 5.0  # seconds between checks
AWAY_AFTER: Final = 30.0  # seconds, which is longer than a restart takes


class VoterWatch(Component):
    """Logs when a voter has been away for a while, and when it is back.

    Both messages are warnings, because Django's default logging shows nothing below that level.
    """

    def __init__(self, service: RaftServer) -> None:
        super().__init__(service.state.raft.node_id, service.died)
        self._service = service
        # Only this component's thread uses these two.
        self._missing_since: dict[str, float] = {}
        self._reported: set[str] = set()
        self.add_thread("voter-watch", self._main)

    def _main(self, set_status: SetStatus) -> None:
        set_status("waiting for a voter to be away")
        while self.wait_for_work(INTERVAL):
            self.check(*self._find_missing(), clock.monotonic())

    def _find_missing(self) -> tuple[set[str], set[str]]:
        """Return the voters, and those without a connection. The leader also notices one that does not respond."""
        state = self._service.state
        with state.monitor:
            raft, now = state.raft, state.monitor.monotonic()
            voters = set(raft.configuration.all_voters) if raft.configuration.cluster_id else set()
            connected = {node_id for node_id, peer in self._service.peers.items() if peer.connected}
            silent = {node_id for node_id, progress in raft.progress.items() if now - progress.heard_at > INTERVAL}
        return voters, voters - (connected - silent) - {self._node_id}

    def check(self, voters: set[str], missing: set[str], now: float) -> None:
        self._missing_since = {node_id: self._missing_since.get(node_id, now) for node_id in missing}
        consequence = _consequence(len(voters), len(voters - missing))
        for node_id in sorted((self._reported - missing) & voters):  # one that was removed needs no message
            fields = log_fields("voter_back", node=self._node_id, peer=node_id)
            logger.warning("the voter %s is back. %s", node_id, consequence, extra=fields)
        self._reported &= missing
        for node_id in sorted(missing - self._reported):
            if (seconds := now - self._missing_since[node_id]) >= AWAY_AFTER:
                self._reported.add(node_id)
                text = "the voter %s has been away for %.0f s. %s. See `manage.py raft status`"
                fields = log_fields("voter_away", node=self._node_id, peer=node_id)
                logger.warning(text, node_id, seconds, consequence, extra=fields)


def _consequence(voters: int, present: int) -> str:
    spare = present - majority_of(voters)
    if spare < 0:
        return f"This node reaches {present} of {voters} voters, which is not a majority, so its queries fail"
    return f"This node reaches {present} of {voters} voters, so {f'{spare} more' if spare else 'no other'} may fail"
