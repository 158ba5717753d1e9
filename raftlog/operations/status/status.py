"""Collects every member's status into a single cluster report, for `raft status` and the admin."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.recovery.cluster_ids import is_drill
from raftlog.operations.status.conditions import (
    HAS_LEADER,
    NO_LEADER,
    UNCONFIRMED,
    UNREACHABLE,
    steps_for_temporary_learner,
)
from raftlog.operations.status.dates import first_expiry
from raftlog.operations.status.diagnosis import (
    FAR_BEHIND,
    diagnose,
    merge_diverged,
    shows_process,
)
from raftlog.operations.status.extensions import PART_SUMMARY, reported_parts
from raftlog.operations.status.lost_majority import abandoned_cluster
from raftlog.operations.status.reach import Errors, Probe
from raftlog.operations.status.report import (
    UNKNOWN,
    ClusterReport,
    CommonStatus,
    MemberReport,
    MemberStatus,
    NodeStatus,
)
from raftlog.operations.status.sections import ConfigurationStatus, PrimaryStatus
from raftlog.operations.status.without_node import NO_NODE_NEEDED, runs_without_node, status_without_node
from raftlog.operations.status.witness import SILENT, find_witness, is_timeout
from raftlog.raft.consensus.entries import FIRST_WRITE
from raftlog.raft.consensus.state import LeaseState
from raftlog.raft.log.data_directory import read_last_end
from raftlog.raft.server.threads import in_background
from raftlog.raft.transport.connection_failures import ConnectionFailure, FailureCause, failure_of
from raftlog.utils import clock, hints
from raftlog.utils.lazy import LazyModule

if TYPE_CHECKING:
    from raftlog.operations.recovery import survivors
    from raftlog.operations.status import own_tables, scheduled_without_node
else:  # only collect() reads the log's files and the database
    own_tables = LazyModule("raftlog.operations.status.own_tables")
    survivors = LazyModule("raftlog.operations.recovery.survivors")
    scheduled_without_node = LazyModule("raftlog.operations.status.scheduled_without_node")

WAITERS_SHOWN: Final = 5  # for the write lock; --json lists all
LOCAL_TIMEOUT: Final = 0.5  # seconds to wait for the local node's member list before reading its data directory

WHY_NO_LEASE: Final[dict[str, str]] = {
    LeaseState.DISABLED: 'RAFTLOG["LEASES"] is off there, on the leader or on a majority',
    LeaseState.IDLE: "no application is reading there",
    LeaseState.BEHIND: "the log or the database there is not up to date",
    LeaseState.SUSPENDED: "the leader or the membership is changing",
}

LEARNER_STATES: Final = {"up": "up", "catching_up": "catching up", "silent": "silent and about to be removed"}

# (address of a member or None for the local node) -> its status. Raises RaftlogError, OSError.
Ask = Callable[[str | None], NodeStatus]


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


def collect(settings: Settings, ask: Ask, timeout: float = 2.0, probe: Probe | None = None) -> ClusterReport:
    """Query all members in parallel threads and return the report. Blocks; callable from any thread.

    `timeout` is how many seconds `ask` waits for a connection, and again for a response. collect() takes little longer.
    With `probe`, collect() then finds out which nodes can reach which (reach.py), which can take as long again.
    """
    here, deadline = settings.node_id, clock.monotonic() + 2 * timeout + LOCAL_TIMEOUT
    end = partial(_end, deadline)

    def begin(node_id: str, address: str | None) -> Future[StatusAnswer]:
        return in_background(f"asks-{node_id}", partial(_ask, ask, node_id, address))

    asked = begin(here, None)
    table_check = own_tables.begin_check(settings.database)
    wait([asked], LOCAL_TIMEOUT)
    own = asked.result().status if asked.done() else None
    known = own if own and own.members else in_directory(settings)
    if is_drill(known.cluster_id):
        # MEMBERS may list production's hosts, which must not be told to join the drill.
        settings = dataclasses.replace(settings, members={})
    answers = {here: asked.result()} if own else {}
    # This host's member list may be stale, so a second round queries members that only the others know about.
    for _ in range(2):
        addresses = _addresses(settings, _newest(answers, known))
        under_way = {
            node_id: [begin(node_id, address) for address in each]
            for node_id, each in addresses.items()
            if node_id not in answers
        }
        answers |= {node_id: _best([end(question) for question in each]) for node_id, each in under_way.items()}
    if end(asked).status is not None:
        answers[here] = end(asked)
    elif last_end := read_last_end(settings.data_dir):
        owner = known.node_id or here  # the settings may belong to another host
        silent = answers.get(owner, StatusAnswer(None, None, settings.address))
        answers[owner] = silent._replace(last_end=(last_end.condition, last_end.reason))
    # The first answers are from before the wait, which a leader that has just died does not outlast (witness.py).
    if (
        any(is_timeout(each.error) for each in answers.values())
        and summarize(answers, here, known, settings).witness_id
    ):
        end = partial(_end, clock.monotonic() + LOCAL_TIMEOUT)
        again = {node_id: begin(node_id, each.address or None) for node_id, each in answers.items() if each.status}
        answers |= {node_id: answer for node_id, question in again.items() if (answer := end(question)).status}
    if probe is not None:
        found = probe({node_id: answer.address or None for node_id, answer in answers.items() if answer.status})
        answers = {node_id: answer._replace(reaches=found.get(node_id)) for node_id, answer in answers.items()}
    report = summarize(answers, here, known, settings)
    if report.runs_in_clients and runs_without_node(settings):
        _describe_from_directory(report, settings, timeout)
    own_tables.add_condition(report, table_check, timeout)
    _adapt_steps(report, settings)
    return report


def _adapt_steps(report: ClusterReport, settings: Settings) -> None:
    """A temporary learner and a playground need other commands than the conditions name."""
    for condition in report.conditions:
        if settings.is_temporary and condition.node_id == settings.node_id:
            condition.steps = steps_for_temporary_learner(condition.steps)
        condition.text = hints.for_playground(condition.text, condition.node_id)
        for step in condition.steps:
            step["run"] = hints.for_playground(step["run"], step["on"])


def _describe_from_directory(report: ClusterReport, settings: Settings, timeout: float) -> None:
    """A single member that needs no node process is not down, unless a condition says that something is wrong."""
    try:
        status = status_without_node(settings)
    except survivors.SurvivorError:
        return
    is_down = bool(report.conditions)
    scheduled = scheduled_without_node.inspect(settings, status, timeout)
    report.conditions += scheduled.conditions
    report.paused_schedules = scheduled.paused_schedules
    if is_down:
        return
    [row] = [row for row in report.members if row.node_id == report.here]
    row.up, row.error, row.role, row.kind, row.address = True, None, status.role, "voter", settings.address
    row.current_term, row.commit_index = status.current_term, status.commit_index
    report.leader_id, report.term, report.commit_index = status.node_id, status.current_term, status.commit_index
    report.voters_up, report.majority, report.can_write, report.exit_code = 1, True, True, HAS_LEADER


def in_directory(settings: Settings) -> NodeStatus:
    """Return the members recorded in this host's log as a node's status, which is empty if there are none."""
    try:
        survivor = survivors.read_directory(settings.data_dir)
    except survivors.SurvivorError:
        return NodeStatus()
    configuration = survivor.configuration
    members = {
        node_id: MemberStatus(
            address=each.address,
            incarnation=each.incarnation,
            priority=each.priority,
            voter=configuration.is_voter(node_id),
        )
        for node_id, each in configuration.servers.items()
    }
    if not members:
        return NodeStatus()
    data = ConfigurationStatus.of(configuration)
    return NodeStatus(
        node_id=survivor.node_id, cluster_id=configuration.cluster_id, members=members, configuration=data
    )


def _addresses(settings: Settings, known: NodeStatus) -> dict[str, list[str]]:
    """Return each member's possible addresses: where it was last found, then from the log, then from the settings."""
    members = dict.fromkeys(settings.members, MemberStatus()) | known.members
    hints = {node_id: [each.found_at, each.address, settings.members.get(node_id)] for node_id, each in members.items()}
    return {node_id: list(dict.fromkeys(filter(None, each))) for node_id, each in hints.items()}


def _end(deadline: float, question: Future[StatusAnswer]) -> StatusAnswer:
    try:
        return question.result(max(0.0, deadline - clock.monotonic()))
    except TimeoutError:
        return StatusAnswer(None, ConnectionFailure(FailureCause.HANGS, "no answer in time"))


def _best(answers: list[StatusAnswer]) -> StatusAnswer:
    """Pick the best response from a member's several addresses: a status, or else an error that a process caused."""
    return max(answers, key=lambda answer: (answer.status is not None, shows_process(answer.error)))


def _ask(ask: Ask, node_id: str, address: str | None) -> StatusAnswer:
    try:
        status = ask(address)
    except (RaftlogError, OSError) as error:
        return StatusAnswer(None, failure_of(error), address or "")
    if status.node_id not in ("", node_id):
        return StatusAnswer(None, ConnectionFailure(FailureCause.WRONG_NODE, f"node {status.node_id}"), address or "")
    return StatusAnswer(replace(status, node_id=node_id), None, address or "")


def _leader(statuses: Iterable[NodeStatus]) -> NodeStatus | None:
    """Return the leader with the highest term, because a deposed leader may not know yet that it was deposed."""
    return max((status for status in statuses if status.role == "leader"), key=attrgetter("current_term"), default=None)


def _newest(answers: dict[str, StatusAnswer], known: NodeStatus) -> NodeStatus:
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
    newest = abandoned or leader or _newest(answers, known)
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
    has_writer = leader is not None and not _failing_primary(report)
    report.can_write = has_writer and report.voters_answering > len(voters) // 2
    is_healthy = has_writer and report.majority
    report.exit_code = UNREACHABLE if not statuses else HAS_LEADER if is_healthy else NO_LEADER
    if is_healthy:
        report.exit_code = max((condition.exit_code for condition in found), default=HAS_LEADER)
    elif report.witness_id:
        report.exit_code = UNCONFIRMED
    report.health = health(report)
    return report


def _may_have_been_removed(node_id: str, newest: NodeStatus) -> bool:
    """A log that has been compacted no longer shows whether a host was ever a member."""
    return node_id in newest.former_members or newest.first_index > FIRST_WRITE


def _failing_primary(report: ClusterReport) -> str:
    """Return the primary if no majority can commit on its server, or else ""."""
    return next((each.node_id for each in report.conditions if each.exit_code == NO_LEADER), "")


def _row(
    node_id: str,
    answer: StatusAnswer,
    member: MemberStatus,
    newest: NodeStatus,
    leader: NodeStatus | None,
    statuses: dict[str, NodeStatus],
) -> MemberReport:
    """One member's row of the report. `member` is its entry in `newest`, the status with the newest members."""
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
        behind=max(0, leader.commit_index - status.last_applied) if leader else None,
        backlog=max(0, status.commit_index - status.last_applied),
        log_bytes=status.snapshots.compaction.log_bytes if status.snapshots else None,
    )


def _lease_of(node_id: str, status: NodeStatus | None, seen_by_leader: MemberStatus) -> str:
    """A member knows best whether it has or wants a lease. Only the leader knows why none was granted."""
    own = status.members.get(node_id, MemberStatus()).lease if status else ""
    return seen_by_leader.lease if seen_by_leader.lease_withheld else own or seen_by_leader.lease


def kind_of(node_id: str, configuration: ConfigurationStatus | None) -> str:
    """Return "voter", "learner", "joining" (becoming a voter), "leaving" or "waiting" (to be added).

    Returns "" if there is no configuration.
    """
    if not configuration:
        return ""
    goal, voters = configuration.goal_voters, configuration.voters
    if goal and node_id in goal and node_id not in voters:
        return "joining"
    if node_id in voters or node_id in configuration.outgoing:
        return "leaving" if goal and node_id not in goal else "voter"
    return "learner" if node_id in configuration.learners else "waiting"


def health(report: ClusterReport) -> str:
    """Say in one sentence whether the cluster accepts writes and how many more failures it tolerates."""
    voters, up = report.voters, report.voters_up
    spare = up - (voters // 2 + 1)
    if report.witness_id:
        return f"Only {report.voters_answering} of {voters} answered in time, so the state of the cluster is unknown."
    if primary := _failing_primary(report):
        return f"{up} of {voters} up, but no majority can commit on the primary, {primary}."
    if not up and report.can_write:
        return f"0 of {voters} up: fix the problems below."
    if spare < 0 and report.can_write:
        return f"{up} of {voters} up: writes still succeed, but fix the others before one more fails."
    if report.runs_in_clients:
        return "The only member accepts writes, and no other host has a copy."
    if not report.voters_answering:
        return "No voter can be reached."
    if report.cluster_id == "" and not report.leader_id:
        return f"{up} of {voters} up: the cluster is not formed yet, which needs all of them."
    if spare < 0:
        more = "one more" if spare == -1 else f"{-spare} more"
        is_lost = any(condition.name == "majority_lost" for condition in report.conditions)
        remedy = "recover the cluster" if is_lost else f"bring {more} back"
        return f"{up} of {voters} up: no majority, nothing can be written; {remedy}."
    if report.leader_id is None:
        return f"{up} of {voters} up, and an election is in progress."
    return f"{up} of {voters} up; {_margin(voters, spare)}."


def _margin(voters: int, spare: int) -> str:
    if voters == 1:
        return "it is the only one: nothing is replicated"
    return "none may fail" if spare == 0 else "one more may fail" if spare == 1 else f"{spare} more may fail"


def sentence(report: ClusterReport) -> str:
    """One sentence that names the leader."""
    if report.runs_in_clients:
        if any(not condition.node_id for condition in report.conditions):  # something may need a node
            return "No node process runs, so each process that writes acts as the node."
        return NO_NODE_NEEDED
    if report.exit_code == UNREACHABLE:
        return "No member answers: is `manage.py raft run` running anywhere?"
    if report.leader_id is None and report.witness_id:
        [witness] = [row for row in report.members if row.node_id == report.witness_id]
        return f"{witness.node_id} follows {witness.leader_id} in term {report.term}."
    if report.leader_id is None:
        return "No leader."
    return f"{report.leader_id} leads in term {report.term}."


def outdated_members_sentence(report: ClusterReport) -> str:
    if not report.outdated_members:
        return ""
    names = " and ".join(report.outdated_members)
    return f"RAFTLOG['MEMBERS'] still lists {names}, which the cluster does not have. That does no harm."


def paused_schedules_sentence(report: ClusterReport) -> str:
    if not report.paused_schedules:
        return ""
    return f"Paused schedules: {', '.join(report.paused_schedules)}. See by whom with `manage.py raft scheduled`."


def feature_sentence(report: ClusterReport) -> str:
    """Give the cluster's feature version and the members that hold it back, or "" if the version is unknown."""
    if not (version := report.feature_version):
        return ""
    supported = {row.node_id: row.supported_feature_version or 0 for row in report.members if row.logged_address}
    highest = max(supported.values(), default=0)
    lacking = ", ".join(node_id for node_id, each in supported.items() if each < highest)
    if highest <= version or not lacking:
        return f"Feature version {version}."
    return f"Feature version {version}. It rises to {highest} once these run the newer raftlog: {lacking}."


def primary_sentence(report: ClusterReport) -> str:
    """Name the member whose PostgreSQL server runs the transactions, or return "" if there is none."""
    if not (primary := report.primary):
        return ""
    return f"{primary.node_id} is the primary since entry {primary.epoch}: {primary.address}"


def temporary_learners_sentence(report: ClusterReport) -> str:
    """Count the temporary learners by their state, or return "" if there are none."""
    if not (learners := report.temporary_learners):
        return ""
    total = "1 temporary learner" if len(learners) == 1 else f"{len(learners)} temporary learners"
    if report.leader_id is None:
        return f"{total}."
    counts = count_temporary_learners(report)
    parts = [f"{counts[state]} {text}" for state, text in LEARNER_STATES.items() if counts[state]]
    return f"{total}: {', '.join(parts)}."


def count_temporary_learners(report: ClusterReport) -> dict[str, int]:
    """Return the number of temporary learners in each of LEARNER_STATES, as the leader sees them."""
    counts = dict.fromkeys(LEARNER_STATES, 0)
    for learner in report.temporary_learners.values():
        if learner.is_silent:
            counts["silent"] += 1
        elif learner.is_fetching_snapshot or (learner.lag or 0) > FAR_BEHIND:
            counts["catching_up"] += 1
        else:
            counts["up"] += 1
    return counts


def lease_sentence(report: ClusterReport) -> str:
    """Name the hosts that hold a read lease, and say why each other host that responds has none."""
    holders: list[str] = []
    others: dict[str, list[str]] = {}  # reason -> hosts
    for row in report.members:
        if not row.reachable or not row.lease:
            continue
        if row.lease == LeaseState.HELD:
            holders.append(row.node_id)
        elif withheld := row.lease_withheld:
            reason = f"{withheld.reason}. The lease returns in {withheld.seconds:.0f} s if the host keeps up"
            others.setdefault(reason, []).append(row.node_id)
        else:
            others.setdefault(WHY_NO_LEASE.get(row.lease, row.lease), []).append(row.node_id)
    sentences = [f"Read lease on {', '.join(holders)}."] if holders else []
    sentences += [f"No read lease on {', '.join(hosts)}, because {reason}." for reason, hosts in others.items()]
    return " ".join(sentences)


def write_lock_sentence(report: ClusterReport) -> str:
    """Name the holder of the write lock and the waiters, or return "" if there is none or the holder is unknown."""
    write_lock = report.write_lock
    if write_lock is None or not (holder := write_lock.holder):
        return ""
    purpose = " for a schema change" if holder.schema_lock else ""
    held = f"has held the write lock{purpose} for {holder.seconds:.1f} s."
    waiting = [f"{each.program} (node {each.node}, {each.seconds:.1f} s)" for each in write_lock.waiting]
    more = f" and {len(waiting) - WAITERS_SHOWN} more" if len(waiting) > WAITERS_SHOWN else ""
    queue = f" Waiting: {', '.join(waiting[:WAITERS_SHOWN])}{more}." if waiting else ""
    return f"{holder.program} (node {holder.node}) {held}{queue}"
