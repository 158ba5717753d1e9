"""Puts the report of a cluster into words."""

from typing import Final

from raftlog.operations.status.conditions import (
    NO_LEADER,
    UNREACHABLE,
)
from raftlog.operations.status.diagnosis import (
    FAR_BEHIND,
)
from raftlog.operations.status.report import (
    ClusterReport,
)
from raftlog.operations.status.without_node import NO_NODE_NEEDED
from raftlog.raft.consensus.state import LeaseState

WAITERS_SHOWN: Final = 5  # for the write lock; --json lists all

WHY_NO_LEASE: Final[dict[str, str]] = {
    LeaseState.DISABLED: 'RAFTLOG["LEASES"] is off there, on the leader or on a majority',
    LeaseState.IDLE: "no application is reading there",
    LeaseState.BEHIND: "the log or the database there is not up to date",
    LeaseState.SUSPENDED: "the leader or the membership is changing",
}

LEARNER_STATES: Final = {"up": "up", "catching_up": "catching up", "silent": "silent and about to be removed"}


def failing_primary(report: ClusterReport) -> str:
    """Return the primary if no majority can commit on its server, or else ""."""
    return next((each.node_id for each in report.conditions if each.exit_code == NO_LEADER), "")


def health(report: ClusterReport) -> str:
    """Say in one sentence whether the cluster accepts writes and how many more failures it tolerates."""
    voters, up = report.voters, report.voters_up
    spare = up - (voters // 2 + 1)
    if report.witness_id:
        return f"Only {report.voters_answering} of {voters} answered in time, so the state of the cluster is unknown."
    if primary := failing_primary(report):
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
    """Return one sentence that names the leader, or says that there is none."""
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
