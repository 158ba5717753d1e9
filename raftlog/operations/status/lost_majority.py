"""Recognizes a cluster whose remaining voters are no majority, and says where to run `raft recover`. Keeps no state."""

from collections.abc import Iterable
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from raftlog.operations.status.conditions import CONDITIONS, RAFT, STOP, describe_condition
from raftlog.operations.status.report import ClusterReport, MemberReport, NodeStatus
from raftlog.operations.status.sections import Found

NEED_MAJORITY: Final = (f"{RAFT} add", f"{RAFT} replace")


def abandoned_cluster(statuses: dict[str, NodeStatus], known: NodeStatus) -> NodeStatus | None:
    """Return the view of a survivor whose fellow voters have lost their data and formed a cluster of their own.

    Otherwise the report would take the leader of the empty cluster for the real one, and advise emptying the survivor.
    `known` is what this host's node or data directory says.
    """
    views = sorted([known, *statuses.values()], key=attrgetter("current_term"), reverse=True)
    return next((view for view in views if view.cluster_id and _is_abandoned(view, statuses.values())), None)


def _is_abandoned(view: NodeStatus, statuses: Iterable[NodeStatus]) -> bool:
    voters = {node_id: member for node_id, member in view.members.items() if member.voter}
    emptied = 0
    has_rival = False
    for status in statuses:
        if status.cluster_id == view.cluster_id and status.role == "leader":
            return False
        if status.node_id not in voters:
            continue
        is_emptied = _differ(voters[status.node_id].incarnation, status.incarnation)
        emptied += is_emptied
        if status.cluster_id not in ("", view.cluster_id):
            # A recovered cluster keeps a data directory, and an adopted or restored one does not begin at entry 1.
            if not is_emptied or status.first_index > 1 or view.node_id in status.members:
                return False
            has_rival = True
    return has_rival and len(voters) - emptied <= len(voters) // 2


def _differ(logged_incarnation: str, incarnation: str) -> bool:
    return bool(logged_incarnation and incarnation and logged_incarnation != incarnation)


def _is_emptied(row: MemberReport) -> bool:
    return _differ(row.logged_incarnation, row.incarnation)


def missing_majority(report: ClusterReport) -> Found | None:
    """Return `majority_lost` if too few voters have their data, `no_majority` if too few of those respond, or None."""
    if report.leader_id is not None or report.witness_id or not report.cluster_id:
        return None
    voters = [row for row in report.members if row.kind in ("voter", "leaving", "")]
    emptied = [row.node_id for row in voters if _is_emptied(row)]
    down = [row.node_id for row in voters if not row.reachable]
    if len(voters) - len(emptied) - len(down) > len(voters) // 2:
        return None
    running = [row for row in report.members if row.reachable and row.logged_address and not _is_emptied(row)]
    running.sort(key=lambda row: row.last_index, reverse=True)
    survivors = [row.node_id for row in running]
    if not survivors and not emptied:
        return None  # all hosts are down
    if len(voters) - len(emptied) <= len(voters) // 2:
        name, hosts = "majority_lost", emptied
    else:
        name, hosts = "no_majority", down
    member = survivors[0] if survivors else report.here  # whose data directory has provided the member list
    catalog = {name: CONDITIONS[name]._replace(steps=_recovery_steps(member, survivors))}
    lacking = len(voters) // 2 + 1 - (len(voters) - len(emptied) - len(down))
    return describe_condition(
        name, catalog=catalog, member=member, detail=" and ".join(hosts), needed=_some(lacking, hosts)
    )


def _some(count: int, hosts: list[str]) -> str:
    if count == 1:
        return " or ".join(hosts)
    return " and ".join(hosts) if count >= len(hosts) else f"{count} of {', '.join(hosts)}"


def _recovery_steps(member: str, running: list[str]) -> tuple[str, ...]:
    """Return the commands that recover the cluster on `member`, each with the host to run it on.

    `raft recover` refuses while a survivor runs, and needs the others' reports to check whose log is the newest.
    """
    others = [node_id for node_id in running if node_id != member]
    options = "".join(f" --survivor {node_id}.json" for node_id in others)
    return (
        *(f"{node_id}$ {STOP}" for node_id in running),
        *(f"{node_id}$ {RAFT} recover --report > {node_id}.json  # copy it to {member}" for node_id in others),
        f"{member}$ {RAFT} recover{options} --execute",
        f"{member}$ {RAFT} run",
    )


def without_steps_that_need_majority(condition: Found) -> Found:
    """Drop advice that would empty a host, and then fail to add it again."""
    if any(step["run"].startswith(NEED_MAJORITY) for step in condition.steps):
        return replace(condition, advice="", steps=[])
    return condition
