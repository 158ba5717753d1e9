"""Stops a node from serving once a restore has replaced its cluster (rule: replaced clusters).

A restore records the incarnation of the data directory that it moves aside, and the cluster IDs and incarnations in its
backup. A node asks for that record at the logged address of each voter to which it is not connected. The request uses
an authenticated client connection, because a node of another cluster refuses a peer before either side has proved that
it has the secret.
"""

import logging
from collections.abc import Sequence
from typing import Final

import msgspec

from raftlog.conf import Settings
from raftlog.operations.ask import PEER_TIMEOUT, in_parallel, send
from raftlog.operations.recovery.found_restores import FoundRestore, load_restores, save_restores
from raftlog.raft.consensus.configuration import Server
from raftlog.raft.log.storage import Storage
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    NodeRequest,
)
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import SetStatus
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

INTERVAL: Final = 1.0  # seconds between checks
TIMEOUT: Final = 2.0  # seconds for an answer. At startup, a host that is down may cost only PEER_TIMEOUT


class ReplacedIncarnations(msgspec.Struct, frozen=True):
    cluster_id: str  # of the answering node
    incarnations: Sequence[str]  # of the data directories that restores on its host have replaced, and cluster IDs


class GetReplacedIncarnations(NodeRequest[ReplacedIncarnations], frozen=True, tag="replaced_incarnations"):
    pass


class RestoreCheck(Component):
    """Looks for a restore over another voter, and tells other nodes which data directories this one has replaced."""

    def __init__(self, settings: Settings, service: RaftServer, storage: Storage) -> None:
        """Load the restores that this node has already found. Raises the same errors as load_restores()."""
        super().__init__(settings.node_id, service.died)
        self._settings = settings
        self._service = service
        self._storage = storage
        # After start(), only this component's thread uses the list.
        self._restores = load_restores(storage, service.state.raft.configuration.cluster_id)
        self.add_thread("restore-check", self._main)

    @GetReplacedIncarnations.handler
    def _answer(self, request: GetReplacedIncarnations) -> ReplacedIncarnations:
        metadata = self._storage.metadata
        return ReplacedIncarnations(metadata.cluster_id, metadata.replaced_incarnations)

    def check_before_start(self) -> None:
        """Stop serving if a restore has replaced this node's cluster.

        Call this before Raft's threads start, or the old members could elect a leader and accept a write first.
        """
        if found := self._recorded() or self._find(PEER_TIMEOUT):
            self._service.state.stop_serving(found.as_problem())
            self._record(found)

    def _main(self, set_status: SetStatus) -> None:
        while True:
            set_status("waiting for a voter to be unreachable")
            if not self.wait_for_work(INTERVAL):
                return
            set_status("asking the unreachable voters whether they were restored")
            if not self._recorded() and (found := self._find(TIMEOUT)):
                self._record(found)
                self._service.stop_serving(found.as_problem())

    def _recorded(self) -> FoundRestore | None:
        return next((each for each in self._restores if not each.is_ignored), None)

    def _find(self, timeout: float) -> FoundRestore | None:
        cluster_id, voters = self._disconnected_voters()
        request = GetReplacedIncarnations()
        answers = in_parallel(
            lambda voter: send(self._settings, request, target=voters[voter].address, timeout=timeout), voters, timeout
        )
        known = {cluster_id, *(each.new_cluster_id for each in self._restores)}
        for voter, answer in answers.items():
            is_replaced = voters[voter].incarnation in answer.incarnations or cluster_id in answer.incarnations
            if is_replaced and answer.cluster_id not in known:
                return FoundRestore(voter, cluster_id, answer.cluster_id)
        return None

    def _disconnected_voters(self) -> tuple[str, dict[str, Server]]:
        """Return the cluster ID, and the voters to ask by node ID."""
        state = self._service.state
        with state.monitor:
            configuration = state.raft.configuration
            connected = {node_id for node_id, peer in self._service.peers.items() if peer.connected}
        own = configuration.servers.get(self._node_id)
        if own is None or own.incarnation != self._storage.metadata.incarnation:
            # A node that joins a restored cluster first receives configurations of the cluster that was replaced.
            return configuration.cluster_id, {}
        voters = configuration.all_voters - connected - {self._node_id}
        return configuration.cluster_id, {node_id: configuration.servers[node_id] for node_id in voters}

    def _record(self, found: FoundRestore) -> None:
        reason = str(found)
        if found not in self._restores:
            self._restores.append(found)
            try:
                save_restores(self._storage, self._restores)
            except OSError as error:
                reason += f" until it restarts ({error})"
        logger.critical(
            "%s: %s. Stop it, and run `manage.py raft recover --rejoin` to join the restored cluster, or "
            "`manage.py raft recover --ignore-restore` to continue with this one",
            self._node_id,
            reason,
            extra=log_fields("cluster_replaced", node=self._node_id, peer=found.node_id, reason=reason),
        )
