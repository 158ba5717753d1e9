"""The requests with which a temporary learner joins and leaves (rule: temporary learners).

Every node answers them with `JoinRequests`, and a temporary learner sends them with `TemporaryMembership`. They use
client connections, because a node accepts peer connections only from members.
"""

import logging
from collections.abc import Callable
from concurrent.futures import as_completed
from functools import partial
from typing import Any, Final

import msgspec

from raftlog.apply import features
from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.proposals import ConfigurationChangeRefused
from raftlog.exceptions.transport import RequestFailed
from raftlog.node.from_settings import vendor_of
from raftlog.operations.ask import send
from raftlog.operations.membership.members import poll
from raftlog.operations.membership.peer_addresses import PeerAddresses
from raftlog.operations.recovery.cluster_ids import is_drill
from raftlog.raft.consensus.configuration import Server
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.log.storage import Storage
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    NodeRequest,
)
from raftlog.raft.server.problems import Problem, ProblemCode, WarningCode
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import SetStatus, in_background
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

INTERVAL: Final = 0.5  # seconds between attempts to join
REQUEST_TIMEOUT: Final = 2.0  # seconds
LEAVE_TIMEOUT: Final = 3.0  # seconds, after which the leader is left to notice the silence
REPLACED_AFTER: Final = 10.0  # seconds in which only another cluster has a leader; longer than a usual election


class KnownLeader(msgspec.Struct, frozen=True):
    cluster_id: str
    node_id: str
    address: str


class FindLeader(NodeRequest[KnownLeader], frozen=True, tag="find_leader"):
    """A member that knows no leader refuses."""


class JoinTemporarily(NodeRequest[str], frozen=True, kw_only=True, tag="join_temporarily"):
    """Asks the leader to add a temporary learner.

    The answer says why the leader cannot connect to the learner, or is "" if it can or has not tried yet.
    """

    node_id: str
    address: str
    incarnation: str
    cluster_id: str
    feature_version: int  # the highest that the learner supports


class EndTemporaryMembership(NodeRequest[bool], frozen=True, tag="leave_temporarily"):
    """Asks the leader to remove a temporary learner. The answer says whether the removal is committed."""

    node_id: str


class JoinRequests(Component):
    """Answers temporary learners. JOIN and LEAVE raise NotLeader on a follower."""

    def __init__(
        self, settings: Settings, service: RaftServer, machine: DatabaseStateMachine, addresses: PeerAddresses
    ) -> None:
        super().__init__(settings.node_id, service.died)
        self._vendor = vendor_of(settings)
        self._service = service
        self._machine = machine
        self._addresses = addresses

    @FindLeader.handler
    def _find_leader(self, request: FindLeader) -> KnownLeader:
        state = self._service.state
        with state.monitor:
            raft = state.raft
            cluster_id, leader_id = raft.configuration.cluster_id, raft.leader_id
            # A node that is catching up may still have a configuration of the cluster from which this was restored.
            is_current = raft.commit_index > 0 and raft.log.term_at(raft.commit_index) == raft.current_term
        if not (leader_id and is_current):
            raise RaftlogError(f"{self._node_id} knows no leader")
        return KnownLeader(cluster_id, leader_id, self._addresses.of(leader_id))

    @JoinTemporarily.handler
    def _join(self, request: JoinTemporarily) -> str:
        node_id, cluster_id = request.node_id, request.cluster_id
        if self._vendor != "sqlite":
            raise ConfigurationChangeRefused(f"temporary learners require SQLite, but the cluster uses {self._vendor}")
        required, supported = self._machine.feature_version, request.feature_version
        if supported < required:
            raise ConfigurationChangeRefused(
                f"the cluster has feature version {required}, but {node_id} supports only {supported}. "
                "Install the release of raftlog that the voters run"
            )
        server = Server(request.address, request.incarnation)
        self._service.state.call_locked(lambda raft, now: raft.request_join(node_id, server, cluster_id, now))
        if (peer := self._service.peers.get(node_id)) is None:
            return ""
        peer.retry_now()
        return peer.last_error

    @EndTemporaryMembership.handler
    def _leave(self, request: EndTemporaryMembership) -> bool:
        node_id = request.node_id

        def leave(raft: Raft, now: float) -> bool:
            raft.request_leave(node_id, now)
            is_member = node_id in raft.configuration.temporary_learners
            return not is_member and raft.configuration_index <= raft.commit_index

        return self._service.state.call_locked(leave)


class TemporaryMembership(Component):
    """Asks to join whenever this temporary learner hears from no leader. Call wake() once the node listens.

    Args:
        on_refused: Called with the reason if this node can never join, so that its process must end.
    """

    def __init__(
        self,
        settings: Settings,
        service: RaftServer,
        storage: Storage,
        addresses: PeerAddresses,
        on_refused: Callable[[str], None],
    ) -> None:
        super().__init__(settings.node_id, service.died)
        self._settings = settings
        self._state = service.state
        self._storage = storage
        self._addresses = addresses
        self._on_refused = on_refused
        # Only this component's thread changes these four, until it has ended.
        self._problem = ""  # why the last attempt to join failed
        self._may_be_member = False
        self._was_unreachable = False  # for the leader, at the last attempt
        self._foreign_since: float | None = None  # since when only another cluster has had a leader
        self.add_thread("join", self._main)

    def status(self) -> dict[str, Any]:
        warning = Problem(WarningCode.CANNOT_JOIN, f"cannot join the cluster: {self._problem}")
        return {"warnings": [warning] if self._problem else []}

    def _main(self, set_status: SetStatus) -> None:
        set_status("waiting for the node to listen")
        self.wait_for_work()
        while not self.stopping.is_set():
            with self._state.monitor:
                must_ask = self._state.raft.must_ask_to_join(self._state.monitor.monotonic())
            if not must_ask:
                self._may_be_member = True
                self._was_unreachable = False
                self._foreign_since = None
            try:
                set_status("asking to join")
                self._note_problem(self._ask_to_join() if must_ask else "")
            except ConfigurationChangeRefused as refusal:
                self._may_be_member = False
                self._state.stop_serving(Problem(ProblemCode.OTHER, str(refusal)))
                self._on_refused(str(refusal))
                set_status("waiting for the node to stop")
                self.stopping.wait()
            except (RaftlogError, OSError) as error:
                self._note_problem(str(error))
            set_status("waiting for the leader to fall silent")
            self.stopping.wait(INTERVAL)

    def _ask_to_join(self) -> str:
        """Return why the leader does not reach this node, or "". Raises ConfigurationChangeRefused if that is final."""
        leader, address = self._find_leader(), self._settings.address
        # From here on, the handshake refuses the nodes of every other cluster.
        self._storage.set_cluster_id(leader.cluster_id)
        self._addresses.add_reported(leader.node_id, leader.address)
        self._may_be_member = True
        request = JoinTemporarily(
            node_id=self._node_id,
            address=address,
            incarnation=self._storage.metadata.incarnation,
            cluster_id=leader.cluster_id,
            feature_version=features.SUPPORTED,
        )
        try:
            error = self._send(leader.address, request)
        except RequestFailed as failure:
            if failure.error == ConfigurationChangeRefused.__name__:
                raise ConfigurationChangeRefused(failure.text) from failure
            raise
        # After a restart, the leader's first answer is about the time when this node was down.
        is_repeated, self._was_unreachable = self._was_unreachable, bool(error)
        if not (error and is_repeated):
            return ""
        return f"{leader.node_id} cannot connect to {address} ({error}). Open that port, or set RAFTLOG_ADDRESS"

    def _find_leader(self) -> KnownLeader:
        """Ask all members at once, so that one which is down costs no time.

        Raises:
            ConfigurationChangeRefused: Another cluster has replaced this node's.
            RaftlogError: No member knows a leader.
        """
        members = set(self._settings.members.values())
        addresses = members | {server.address for server in self._state.raft.configuration.servers.values()}
        asked = {in_background("finds-leader", partial(self._send, each, FindLeader())): each for each in addresses}
        own_id = self._storage.metadata.cluster_id
        errors, foreign = [], {}
        for answer in as_completed(asked):
            try:
                leader = answer.result()
            except (RaftlogError, OSError) as error:
                errors.append(f"{asked[answer]}: {error}")
                continue
            if own_id in ("", leader.cluster_id):
                self._foreign_since = None
                return leader
            foreign[asked[answer]] = leader.cluster_id
            errors.append(f"{asked[answer]} belongs to cluster {leader.cluster_id}")
        found = "; ".join(sorted(errors))
        if self._is_replaced(own_id, foreign):
            raise ConfigurationChangeRefused(
                f"its copy of the data is from cluster {own_id}, which has been replaced ({found}). "
                f"Delete {self._settings.data_dir} and this host's database, or replace the container"
            )
        raise RaftlogError(f"no member knows a leader ({found})")

    def _is_replaced(self, own_id: str, foreign: dict[str, str]) -> bool:
        """Return whether another cluster has replaced this learner's.

        Call this if no member knows a leader of this node's cluster. `foreign` maps addresses to the IDs of other
        clusters.

        A recovered or restored cluster begins with one member, and may never get a majority of MEMBERS.
        """
        members = set(self._settings.members.values())
        if 2 * len(foreign.keys() & members) > len(members):
            return True
        if not any(is_drill(own_id) or not is_drill(each) for each in foreign.values()):
            self._foreign_since = None
            return False
        if self._foreign_since is None:
            self._foreign_since = clock.monotonic()
        return clock.monotonic() - self._foreign_since >= REPLACED_AFTER

    def _send[Answer](self, address: str, request: NodeRequest[Answer]) -> Answer:
        return send(self._settings, request, target=address, timeout=REQUEST_TIMEOUT)

    def _note_problem(self, problem: str) -> None:
        if problem and problem != self._problem:
            fields = log_fields("join_failed", node=self._node_id, reason=problem)
            logger.warning("%s cannot join the cluster, and will try again: %s", self._node_id, problem, extra=fields)
        self._problem = problem

    def leave(self) -> None:
        """Ask the leader to remove this node, and wait briefly for that. Call this once the thread has ended."""
        if self._may_be_member and (reason := poll(self._ask_to_leave, LEAVE_TIMEOUT)):
            fields = log_fields("leave_unconfirmed", node=self._node_id, reason=reason)
            logger.info("%s has not left yet (%s). The leader will remove it", self._node_id, reason, extra=fields)

    def _ask_to_leave(self) -> str:
        """Return why this node is still a member, or ""."""
        try:
            has_left = self._send(self._find_leader().address, EndTemporaryMembership(self._node_id))
        except (RaftlogError, OSError) as error:
            return str(error)
        return "" if has_left else "its removal is not committed"
