"""Decides whether a request would succeed on this host now, and takes the host out of service for `raft drain`."""

import contextlib
import logging
from concurrent.futures import Future, wait
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

import msgspec
from django.db import Error as DatabaseError
from django.db import connections

from raftlog.apply.port import port_of
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.node.shared_trouble import GetHostCondition, HostCondition, affects_all_hosts
from raftlog.operations.status.report import NodeStatus
from raftlog.operations.status.requests import FollowDrainMarker
from raftlog.raft.consensus.quorum import VoteResult, vote_result
from raftlog.raft.log.markers import (
    CREATED_ALONE,
    DRAINED,
    OPEN_WORK,
    REQUESTS,
    STOPPING,
    TRANSACTIONS,
    is_marked,
    mark,
)
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.problems import Problem, ProblemCode, WarningCode
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import in_background
from raftlog.utils.log_fields import log_fields
from raftlog.utils.staleness import local_reads

logger = logging.getLogger("raftlog.node")

READ_TIMEOUT: Final = 1.5  # seconds for the leader to confirm a read, and for this host to catch up with that read
PEER_TIMEOUT: Final = 0.6  # seconds for the members to describe their hosts; a probe has time for both
# A follower syncs inside the monitor, so each step of a check can wait for another sync (rule: adaptive timeouts).
EXTENSIONS_PER_CHECK: Final = 4
MAX_DELAY: Final = 30.0  # seconds
READ_NOT_CONFIRMED: Final = "read_not_confirmed"
IS_DRAINED: Final = "is drained, so it fails its readiness probe. To end that, run `manage.py raft drain --undo` there"


class NotReadyReason(NamedTuple):
    """A reason why a request would fail. Anyone may see `name`, but `text` can contain paths and addresses."""

    name: str
    text: str


def reasons_in(status: NodeStatus) -> list[NotReadyReason]:
    """Return the problems that a node reports in its status."""
    return [NotReadyReason(problem.code, problem.text) for problem in status.problems]


def _cannot_commit(status: NodeStatus) -> list[NotReadyReason]:
    """Return a reason not to be ready if this host cannot commit on the primary, although other hosts can.

    If no host can commit, all stay in service, because they can still answer the requests that only read.
    """
    failure = status.commit_failure
    if failure is None or not failure.others_can_commit:
        return []
    return [
        NotReadyReason("cannot_commit", f"this host cannot commit on the primary, {failure.server}: {failure.text}")
    ]


class Readiness(Component):
    """Decides whether this host is ready for requests, and whether its node is live.

    A marker in the data directory says whether the host is drained, so that this state survives a restart.
    """

    def __init__(self, settings: Settings, service: RaftServer, send: SendToPeer) -> None:
        super().__init__(settings.node_id, service.died)
        self._settings = settings
        self._service = service
        self._send = send
        self.is_stopping = False  # `raft run` sets this when it is asked to stop
        # What the latest check has found.
        self._knows_faster_host = False
        self._has_failed_to_read = False

    def start(self) -> None:
        for marker in (REQUESTS, TRANSACTIONS, OPEN_WORK):
            mark(self._settings.data_dir, marker)
        with contextlib.suppress(OSError):
            (self._settings.data_dir / STOPPING).unlink()  # of a node that was killed while it waited
        self.follow_marker(FollowDrainMarker())
        if reason := self._describe_separate_cluster():
            logger.warning(
                "%s %s", self._node_id, reason, extra=log_fields("separate_cluster", node=self._node_id, reason=reason)
            )

    def status(self) -> dict[str, Any]:
        is_drained = bool(self._service.state.reasons_not_to_lead["drained"])
        warnings = [Problem(WarningCode.DRAINED, IS_DRAINED)] if is_drained else []
        if reason := self._describe_separate_cluster():
            warnings.append(Problem(WarningCode.SEPARATE_CLUSTER, reason))
        return {"drained": is_drained, "warnings": warnings}

    def _describe_separate_cluster(self) -> str:
        """Return the problem if this node has created a cluster of one and MEMBERS now names other hosts, or "".

        Each of those hosts may have done the same, and a load balancer would then spread the writes over separate
        databases. A cluster that an operator has adopted, restored or reduced to one member has no such marker.
        """
        settings = self._settings
        others = sorted(settings.members.keys() - {settings.node_id})
        if not others or not is_marked(settings.data_dir, CREATED_ALONE):
            return ""
        if self._service.state.raft.configuration.servers.keys() - {settings.node_id}:
            return ""
        return (
            f"created a cluster of its own before MEMBERS named {', '.join(others)}, so it fails its readiness probe. "
            "To keep its data, start the other nodes empty and run `manage.py raft add` on this host. To discard its "
            f"data, stop it and start it with an empty database and without {settings.data_dir}"
        )

    @FollowDrainMarker.handler
    def follow_marker(self, request: FollowDrainMarker) -> None:
        is_drained = is_marked(self._settings.data_dir, DRAINED)
        if is_drained != bool(self._service.state.reasons_not_to_lead["drained"]):
            self._service.state.prefer_other_leader("drained", "its host is drained" if is_drained else "")
            if is_drained:
                logger.info("%s is drained", self._node_id, extra=log_fields("drained", node=self._node_id))
            else:
                logger.info("%s is back in service", self._node_id, extra=log_fields("drain_ended", node=self._node_id))

    def not_ready_reasons(self, status: NodeStatus) -> list[NotReadyReason]:
        """Return why this host should get no requests, or []. Blocks for as long as the database does not respond.

        The node's status alone does not tell, because a node learns only after a while that it has been cut off or has
        fallen behind. This therefore does what a request does: the method waits for a fresh read and queries the
        database.
        """
        if reasons := self._out_of_service_reasons(status):
            return reasons
        reasons = reasons_in(status) or self._try_fresh_read()
        self._has_failed_to_read = bool(reasons)
        if reasons and not self._is_excused(reasons, status):
            return reasons
        return self._try_database()

    def _out_of_service_reasons(self, status: NodeStatus) -> list[NotReadyReason]:
        """Return the reasons that count whatever the state of the other hosts is."""
        if self.is_stopping:
            return [NotReadyReason("stopping", "this node is stopping")]
        if status.drained:
            return [NotReadyReason("drained", "this host is drained")]
        if self._node_id not in status.members and self._node_id not in status.temporary_learners:
            return [NotReadyReason("not_a_member", "this node is not a member of a cluster yet")]
        if reason := self._describe_separate_cluster():
            return [NotReadyReason("separate_cluster", f"this node {reason}")]
        reasons = reasons_in(status)
        # Full disks can prevent an election. In that case, the peers' answers show whether there is a majority.
        if any(each.code != ProblemCode.NO_LEADER and not each.is_full_disk for each in status.problems):
            return reasons
        if commit_failures := _cannot_commit(status):
            return reasons + commit_failures
        return []

    def _is_excused(self, reasons: list[NotReadyReason], status: NodeStatus) -> bool:
        """Return whether this host stays ready although a check has failed.

        It does if the cause is a full disk or a long entry, and no other host is better.
        """
        state = self._service.state
        own = self.host_condition(status)
        is_applying = reasons[0].name == READ_NOT_CONFIRMED and state.apply_pace.began_at < inf
        if not (own.has_full_disk or is_applying):
            if state.raft.configuration.is_voter(self._node_id):
                return False
            own = msgspec.structs.replace(own, can_serve=False)  # a learner cannot read if the voters' disks are full
        # The status is from before the read, so a healthy host has had the time to apply its commit index.
        missing_index = max(status.commit_index, status.last_applied + 1) if is_applying else 0
        hosts = {self._node_id: own, **self._ask_members(PEER_TIMEOUT + self.allowed_delay())}
        return affects_all_hosts(state.raft.configuration, hosts, missing_index)

    def _ask_members(self, timeout: float) -> dict[str, HostCondition]:
        """Return the conditions of the other members that answer in time."""
        asked = {
            in_background("asks-member", partial(self._send, peer, GetHostCondition(), timeout)): peer
            for peer in self._service.state.raft.configuration.servers.keys() - {self._node_id}
        }
        answers = [each for each in wait(asked, timeout).done if each.exception() is None]
        return {asked[each]: each.result() for each in answers}

    def host_condition(self, status: NodeStatus) -> HostCondition:
        """Return this host's condition, for comparison with those of the other hosts. Monitor: takes it."""
        state = self._service.state
        with state.monitor:
            raft = state.raft
            # A leader confirms no read before it has committed an entry of its term, which full disks can prevent.
            has_working_leader = bool(raft.leader_id) and raft.log.matches(raft.commit_index, raft.current_term)
        return HostCondition(
            last_applied=status.last_applied,
            has_full_disk=any(each.is_full_disk for each in status.problems),
            has_failed_to_read=self._has_failed_to_read,
            disk_extension=self._slow_disk_extension(),
            can_serve=has_working_leader and not self._out_of_service_reasons(status),
        )

    def allowed_delay(self) -> float:
        """Return the seconds that slow disks on all hosts add to the time limits of a check. Monitor: not needed."""
        state = self._service.state
        if self.is_stopping or state.reasons_not_to_lead["drained"] or not state.raft.leader_id:
            return 0.0
        if self._knows_faster_host or not self._is_in_contact():
            return 0.0
        return min(EXTENSIONS_PER_CHECK * self._slow_disk_extension(), MAX_DELAY)

    def _slow_disk_extension(self) -> float:
        state = self._service.state
        return state.raft.extension.for_slow_disks(state.monitor.monotonic())

    def _is_in_contact(self) -> bool:
        """Return whether this node still hears from the leader or, if it is the leader, from a majority.

        Nodes keep sending even while they sync their disks.
        """
        state, raft = self._service.state, self._service.state.raft
        since = state.monitor.monotonic() - max(READ_TIMEOUT, raft.settings.election_timeout)
        if raft.leader_id != self._node_id:
            return state.leader_arrivals.get(raft.leader_id, -inf) > since
        heard = {peer: max(each.heard_at, each.sync_notice_at) > since for peer, each in raft.progress.copy().items()}
        return vote_result(raft.configuration, heard | {self._node_id: True}) is VoteResult.WON

    def compare_disks(self) -> None:
        """Find out whether another host is clearly faster. Call this first in a check. Monitor: not needed."""
        own = self._slow_disk_extension()
        hosts = self._ask_members(PEER_TIMEOUT).values() if own else ()
        self._knows_faster_host = any(
            host.can_serve and not host.has_failed_to_read and host.disk_extension < own / 3 for host in hosts
        )

    def not_live_reasons(self) -> list[NotReadyReason]:
        """Return why this process should be restarted, or []. Monitor: takes it, and so blocks if the node hangs.

        This involves neither another host nor the database, because a restart would repair neither.
        """
        with self._service.state.monitor:
            return [NotReadyReason("node_failed", self._service.failure)] if self._service.failed.is_set() else []

    def _try_fresh_read(self) -> list[NotReadyReason]:
        refusal: Future[str] = Future()
        try:
            self._service.read_here(
                READ_TIMEOUT + self.allowed_delay(), lambda index, reason: refusal.set_result(reason)
            )
            reason = refusal.result()
        except RaftlogError as error:
            reason = str(error)
        return [NotReadyReason(READ_NOT_CONFIRMED, reason)] if reason else []

    def _try_database(self) -> list[NotReadyReason]:
        connection = connections[self._settings.database]
        if port_of(connection).is_filling():
            return [NotReadyReason("database_unavailable", "the database is missing or still being filled")]
        try:
            with local_reads(), contextlib.closing(connection), connection.cursor() as cursor:
                cursor.execute("SELECT 1")
        except (DatabaseError, RaftlogError, OSError) as error:
            return [NotReadyReason("database_unavailable", f"{type(error).__name__}: {error}".strip())]
        return []
