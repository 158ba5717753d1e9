"""Judges the members' answers, and builds one report of the cluster from them."""

from collections.abc import Iterable
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from raftlog.conf import Settings
from raftlog.operations.status.conditions import (
    HAS_LEADER,
    NO_LEADER,
    UNCONFIRMED,
    UNREACHABLE,
)
from raftlog.operations.status.dates import first_expiry
from raftlog.operations.status.diagnosis import (
    diagnose,
    merge_diverged,
)
from raftlog.operations.status.extensions import PART_SUMMARY, declaration_of, reported_parts
from raftlog.operations.status.lost_majority import abandoned_cluster
from raftlog.operations.status.reach import Errors
from raftlog.operations.status.report import (
    UNKNOWN,
    ClusterReport,
    CommonStatus,
    MemberReport,
    MemberStatus,
    NodeStatus,
)
from raftlog.operations.status.sections import ConfigurationStatus, PrimaryStatus
from raftlog.operations.status.sentences import failing_primary, health
from raftlog.operations.status.witness import SILENT, find_witness
from raftlog.raft.consensus.entries import FIRST_WRITE
from raftlog.raft.transport.connection_failures import ConnectionFailure, FailureCause


class StatusAnswer(NamedTuple):
    """A member's status, or None and the error.

    `address` is where the member was queried; "" means the local socket.
    """

    status: NodeStatus | None
    error: ConnectionFailure | None
    address: str = ""
    # (condition name, reason) if this host's node exited on its own.
    last_end: tuple[str, str] | None = None
    reaches: Errors | None = None


NOT_ASKED: Final = StatusAnswer(None, ConnectionFailure(FailureCause.UNKNOWN, "was not asked"))


def _leader(statuses: Iterable[NodeStatus]) -> NodeStatus | None:
    """Return the leader with the highest term, because a deposed leader may not know yet that it was deposed."""
    return max((status for status in statuses if status.role == "leader"), key=attrgetter("current_term"), default=None)


def newest_members(answers: dict[str, StatusAnswer], known: NodeStatus) -> NodeStatus:
    """Return the most current member list: the leader's status, or else the one with the highest term, or `known`."""
    statuses = [answer.status for answer in answers.values() if answer.status and answer.status.members]
    if known.cluster_id or any(status.cluster_id for status in statuses):
        statuses = [status for status in statuses if status.cluster_id]  # an emptied node only knows its settings
    return _leader(statuses) or max(statuses, key=attrgetter("current_term"), default=known)


def _primary(statuses: Iterable[NodeStatus]) -> PrimaryStatus | None:
    """Return the primary of the newest epoch that any of these nodes has applied. There is none on SQLite."""
    primaries = [status.primary for status in statuses if status.primary]
    return max(primaries, key=lambda primary: primary.epoch, default=None)


def summarize(answers: dict[str, StatusAnswer], here: str, known: NodeStatus, settings: Settings) -> ClusterReport:
    """Build the report: the leader, the voters that are up, a row for each member, and the conditions that apply."""
    statuses = {node_id: answer.status for node_id, answer in answers.items() if answer.status is not None}
    abandoned = abandoned_cluster(statuses, known)
    leader = None if abandoned else _leader(statuses.values())
    newest = abandoned or leader or newest_members(answers, known)
    members = newest.members or known.members or dict.fromkeys(settings.members, MemberStatus(voter=True))
    voters = [node_id for node_id, member in members.items() if member.voter]
    # Include non-members that do not respond, if they are this host or are listed in the settings.
    named = settings.members if statuses else {}
    absent = [node_id for node_id in named if node_id not in {*members, *statuses, here}]
    outdated = [node_id for node_id in absent if _may_have_been_removed(node_id, newest)]
    others = [
        node_id
        for node_id, answer in answers.items()
        if answer.last_end or (node_id in named and node_id not in outdated)
    ]
    rows = [
        _row(node_id, answers.get(node_id, NOT_ASKED), members.get(node_id, MemberStatus()), newest, leader, statuses)
        for node_id in dict.fromkeys([*members, *statuses, *others])
    ]
    report = ClusterReport(
        here=here,
        leader_id=leader.node_id if leader else None,
        term=None if newest.role == UNKNOWN else newest.current_term,
        cluster_id=newest.cluster_id if newest.node_id else None,
        voters=len(voters),
        runs_in_clients=voters == [here] and here not in statuses,
        voters_answering=sum(node_id in statuses for node_id in voters),
        commit_index=leader.commit_index if leader else None,
        log_time_ahead=leader.log_time_ahead if leader else None,
        write_lock=leader.write_lock if leader else None,
        primary=_primary(statuses.values()),
        configuration=newest.configuration,
        members=rows,
        outdated_members=outdated,
        paused_schedules=leader.paused_schedules if leader else [],
        temporary_learners=newest.temporary_learners,
        feature_version=max(filter(None, (row.feature_version for row in rows)), default=None),
        first_expiry=first_expiry(rows),
    )
    report.witness_id = "" if abandoned else find_witness(report, statuses.values())
    for module in PART_SUMMARY.modules(settings, reported=reported_parts(report)):
        report.parts |= module.summary(report)
    found = diagnose(report, here, settings)
    report.conditions = merge_diverged(found, report)
    not_up = {condition.node_id for condition in found if not condition.is_up}
    for row in rows:
        row.up = row.reachable and row.node_id not in not_up
    report.voters_up = sum(row.up for row in rows if row.node_id in voters)
    report.majority = report.voters_up > len(voters) // 2
    has_writer = leader is not None and not failing_primary(report)
    out_of_contact = {each.node_id for each in found if declaration_of(each.name, report).is_out_of_contact}
    in_contact = {node_id for node_id in voters if node_id in statuses} - out_of_contact
    report.can_write = has_writer and len(in_contact) > len(voters) // 2
    is_healthy = has_writer and report.majority
    report.exit_code = UNREACHABLE if not statuses else HAS_LEADER if is_healthy else NO_LEADER
    if is_healthy:
        report.exit_code = max((condition.exit_code for condition in found), default=HAS_LEADER)
    elif report.witness_id:
        report.exit_code = UNCONFIRMED
    report.health = health(report)
    return report


def _may_have_been_removed(node_id: str, newest: NodeStatus) -> bool:
    """Return whether the host may once have been a member.

    A log that has been compacted no longer shows whether a host was ever a member.
    """
    return node_id in newest.former_members or newest.first_index > FIRST_WRITE


def _row(
    node_id: str,
    answer: StatusAnswer,
    member: MemberStatus,
    newest: NodeStatus,
    leader: NodeStatus | None,
    statuses: dict[str, NodeStatus],
) -> MemberReport:
    """Return one member's row of the report. `member` is its entry in `newest`, the status with the newest members."""
    status, seen_by_leader = answer.status, member if leader else MemberStatus()
    seen_by_others = [each.members.get(node_id, MemberStatus()) for other, each in statuses.items() if other != node_id]
    # Prefer the address where the member responded or was found, then the one in the log or, without a leader, the
    # member's own claim.
    found = answer.address or next((each.found_at for each in seen_by_others if each.found_at), "")
    own = status.address if status and not (leader and member.address) else ""
    row = MemberReport(
        node_id=node_id,
        address=found or own or member.address,
        logged_address=member.address,
        logged_incarnation=member.incarnation,
        reachable=status is not None,
        error=answer.error,
        last_end=answer.last_end,
        reaches=answer.reaches or {},
        last_contact=seen_by_leader.last_contact,
        silent=status is not None and (seen_by_leader.last_contact or 0) > SILENT + status.timeout_extension,
        round_trip=seen_by_leader.round_trip,
        clock_error=seen_by_leader.clock_error,
        has_wrong_clock=seen_by_leader.has_wrong_clock,
        lag=seen_by_leader.lag,
        lease=_lease_of(node_id, status, seen_by_leader),
        lease_withheld=seen_by_leader.lease_withheld,
        kind="temporary" if status and status.is_temporary else kind_of(node_id, newest.configuration),
        priority=member.priority if member.address else None,
        runs=next((each.runs for each in seen_by_others if each.runs), []),
    )
    if status is None:
        return row
    return replace(
        row,
        **{name: getattr(status, name) for name in CommonStatus.__struct_fields__} | {"address": row.address},
        links={peer: each.connected for peer, each in status.members.items() if peer != node_id},
        silent_links=[peer for peer, each in status.members.items() if each.is_silent],
        behind=max(0, leader.commit_index - status.last_applied) if leader else None,
        backlog=max(0, status.commit_index - status.last_applied),
        log_bytes=status.snapshots.compaction.log_bytes if status.snapshots else None,
    )


def _lease_of(node_id: str, status: NodeStatus | None, seen_by_leader: MemberStatus) -> str:
    """Return the state of a member's read lease, from its own status or the leader's.

    A member knows best whether it has or wants a lease. Only the leader knows why none was granted.
    """
    own = status.members.get(node_id, MemberStatus()).lease if status else ""
    return seen_by_leader.lease if seen_by_leader.lease_withheld else own or seen_by_leader.lease


def kind_of(node_id: str, configuration: ConfigurationStatus | None) -> str:
    """Return "voter", "learner", "joining" (becoming a voter), "leaving" or "waiting" (to be added).

    Return "" if there is no configuration.
    """
    if not configuration:
        return ""
    goal, voters = configuration.goal_voters, configuration.voters
    if goal and node_id in goal and node_id not in voters:
        return "joining"
    if node_id in voters or node_id in configuration.outgoing:
        return "leaving" if goal and node_id not in goal else "voter"
    return "learner" if node_id in configuration.learners else "waiting"
