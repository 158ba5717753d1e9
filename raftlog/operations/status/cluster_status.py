"""`cluster_status()` gives a project's code the essentials of `raft status`."""

from dataclasses import dataclass
from datetime import timedelta
from functools import partial

from raftlog.conf import current_settings
from raftlog.utils.durations import in_seconds

# These import models, and `raftlog` exports cluster_status() before the apps are ready.
lazy from raftlog.operations.ask import fetch_status
lazy from raftlog.operations.status.collect import collect


@dataclass(frozen=True, slots=True)
class Member:
    """One member of the cluster.

    Attributes:
        node_id: Its `NODE_ID`.
        address: Where the other nodes reach it, such as `"ws://10.0.0.1:8000"`.
        is_voter: Whether it counts toward the majority. Otherwise it is a learner.
        is_up: Whether it responds, and nothing keeps it from serving.
        problems: What `raft status` reports about it, as sentences whose wording may change.
    """

    node_id: str
    address: str
    is_voter: bool
    is_up: bool
    problems: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The cluster as this host saw it a moment ago.

    Attributes:
        leader_id: The leader's `NODE_ID`, or None if no leader has responded.
        members: The permanent members, without temporary learners.
        can_write: Whether there is a leader, and a majority of the voters responds and is in contact with it.
        problems: What `raft status` reports about the cluster as a whole.
    """

    leader_id: str | None
    members: tuple[Member, ...]
    can_write: bool
    problems: tuple[str, ...]


def cluster_status(timeout: float | timedelta = 2.0) -> ClusterStatus:
    """Ask all members who leads, and how they are. This works during an outage, and changes nothing.

    The leader may change at any moment, so do not use the result to decide which host does some work. A single member
    without a node process, as under `runserver`, counts as the leader.

    Args:
        timeout: Seconds to wait for a member to connect, and again for its response. The members are asked in parallel.
    """
    settings = current_settings()
    timeout = in_seconds(timeout)
    report = collect(settings, partial(fetch_status, settings, timeout=timeout), timeout)

    def problems_of(node_id: str) -> tuple[str, ...]:
        return tuple(f"{node_id} {each.text}".strip() for each in report.conditions if each.node_id == node_id)

    members = tuple(
        Member(row.node_id, row.address, row.kind in ("voter", "leaving", ""), row.up, problems_of(row.node_id))
        for row in report.members
        if row.kind not in ("waiting", "temporary")
    )
    return ClusterStatus(report.leader_id, members, report.can_write, problems_of(""))
