"""Exposes a node's status and measurements as Prometheus metrics. docs/reference/metrics.md lists every name.

Metrics are built on request from existing counters, so nothing is counted twice.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from itertools import accumulate
from types import SimpleNamespace
from typing import Any, Final, Protocol, cast

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
    StateSetMetricFamily,
)

from raftlog.node.activity import ActivityMonitor
from raftlog.operations.status.report import ClusterReport, NodeStatus
from raftlog.operations.status.sentences import count_temporary_learners
from raftlog.parts import ExtensionPoint
from raftlog.raft.server.measures import BUCKETS
from raftlog.raft.server.snapshot_status import PullStatus, SnapshotStatus
from raftlog.snapshots.tally import OUTCOMES

type Data = Mapping[str, Any]
# "connections" and "frames": reason -> how many.
type Refused = Mapping[str, Mapping[str, int]]


class MetricsModule(Protocol):
    def metrics(self, status: NodeStatus) -> Iterable[Metric]: ...


PART_METRICS: Final = ExtensionPoint[MetricsModule]("metrics")

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
ROLES: Final = ("follower", "pre_candidate", "candidate", "leader")

# Name -> (help text, field of NodeStatus).
_GAUGES: Final = {
    "raftlog_term": ("The current term.", "current_term"),
    "raftlog_commit_index": ("Last index known to be committed.", "commit_index"),
    "raftlog_applied_index": ("Last index whose effects are in this node's database.", "last_applied"),
    "raftlog_last_index": ("Last index of this node's log.", "last_index"),
    "raftlog_stable_index": ("Last index synced to this node's disk.", "stable_index"),
    "raftlog_first_index": ("First index that this node's log still holds.", "first_index"),
    "raftlog_waiting_proposals": ("Proposals from this host that are awaiting an outcome.", "waiting_proposals"),
    "raftlog_uptime_seconds": ("Seconds since the node started.", "uptime"),
}
# The same for each peer, from its entry in "members". A peer whose value is None is omitted.
_PEER_GAUGES: Final = {
    "raftlog_peer_connected": ("1 if the peer is connected.", "connected"),
    "raftlog_peer_lag": ("Entries that the peer lacks, according to the leader.", "lag"),
    "raftlog_peer_last_contact_seconds": ("Seconds since the last contact with the peer.", "last_contact"),
    "raftlog_peer_round_trip_seconds": ("Smoothed round-trip time from the leader to the peer.", "round_trip"),
}
# Stage of a proposal -> what is timed.
_STAGES: Final = {
    "sync": "writing and syncing this node's log",
    "commit": "append to commit",
    "apply": "commit to this node's database",
    "total": "proposal to outcome",
}


def exposition(
    status: NodeStatus,
    report: ClusterReport,
    stages: Data,
    calls: Data,
    counts: Mapping[str, int],
    refusals: Refused,
    activity: ActivityMonitor,
) -> str:
    """Return the text that Prometheus scrapes. `report` covers the whole cluster. Thread-safe."""
    collected = [*_of_node(status), _of_stages(stages), *_counters(status, counts, refusals), *of_cluster(report)]
    collected += _of_calls(status, calls)
    collected += _of_applications(activity)
    return generate_latest(cast(CollectorRegistry, SimpleNamespace(collect=lambda: collected))).decode()


def _of_node(status: NodeStatus) -> Iterator[Metric]:
    yield InfoMetricFamily(
        "raftlog_node",
        "The identity of this node.",
        {name: getattr(status, name) for name in ("node_id", "cluster", "cluster_id", "address", "version")},
    )
    role = status.role
    yield StateSetMetricFamily("raftlog_role", "This node's current role.", {name: name == role for name in ROLES})
    for name, (text, key) in _GAUGES.items():
        yield GaugeMetricFamily(name, text, getattr(status, key))
    yield GaugeMetricFamily("raftlog_healthy", "1 if the node has no problems.", int(status.healthy))
    yield GaugeMetricFamily("raftlog_drained", "1 if the host is drained.", int(status.drained))
    yield GaugeMetricFamily("raftlog_overdue_jobs", "Background jobs that seem to be stuck.", len(status.overdue))
    yield GaugeMetricFamily("raftlog_has_leader", "1 if a leader is known.", int(bool(status.leader_id)))
    yield GaugeMetricFamily("raftlog_has_read_lease", "1 if this host holds a read lease.", int(status.has_read_lease))
    yield GaugeMetricFamily(
        "raftlog_apply_backlog", "Committed entries not applied here.", status.commit_index - status.last_applied
    )
    yield from _members(status)
    prefix = f"raftlog-{status.node_id}-"
    busy = {name.removeprefix(prefix): thread.busy for name, thread in status.threads.items()}
    for learner in status.temporary_learners:  # each would begin new time series
        busy = {name: seconds for name, seconds in busy.items() if not name.endswith(f"-{learner}")}
    yield _counts("raftlog_thread_busy_seconds", "Seconds in which a thread was not waiting.", ["thread"], busy)
    yield GaugeMetricFamily("raftlog_log_bytes", "Size of the node's data directory.", status.disk["taken"])
    yield GaugeMetricFamily("raftlog_disk_free_bytes", "Free space on the data disk.", status.disk["free"])
    if version := status.feature_version:
        yield GaugeMetricFamily("raftlog_feature_version", "The cluster's feature version, as applied here.", version)
        text = "The highest feature version that this node supports."
        yield GaugeMetricFamily("raftlog_supported_feature_version", text, status.supported_feature_version)
    yield from _of_primary(status)
    yield from _of_schedules(status)
    for module in PART_METRICS.modules(reported=status.parts):
        yield from module.metrics(status)
    if expiry := status.certificate_expiry:
        text = "Unix time at which a certificate that this node has loaded expires."
        yield _gauges("raftlog_certificate_expiry_timestamp_seconds", text, ["certificate"], expiry)


def _of_primary(status: NodeStatus) -> Iterator[Metric]:
    if primary := status.primary:
        text = "The member whose PostgreSQL server runs the transactions."
        yield InfoMetricFamily("raftlog_primary", text, {"primary": primary.node_id})
    if failure := status.commit_failure:
        text = "1 while this host cannot commit on the primary."
        yield _gauges("raftlog_commit_failure", text, ["primary", "cause"], {(failure.server, failure.cause): 1})


def _of_schedules(status: NodeStatus) -> Iterator[Metric]:
    successes = {command: times.last_success_at for command, times in status.schedules.items()}
    text = "Unix time at which a periodic command has last succeeded. Only the leader reports it."
    yield _gauges("raftlog_schedule_last_success_timestamp_seconds", text, ["command"], successes)
    due = {command: times.due_at for command, times in status.schedules.items()}
    text = "Unix time at which a periodic command should succeed next. It is past while the command fails."
    yield _gauges("raftlog_schedule_due_timestamp_seconds", text, ["command"], due)


def of_cluster(report: ClusterReport) -> Iterator[Metric]:
    """Yield the metrics of the whole cluster, such as the conditions of `raft status`, as this node sees them."""
    yield GaugeMetricFamily("raftlog_voters_up", "Voters that are reachable and healthy.", report.voters_up)
    found = {(each.name, each.node_id): 1 for each in report.conditions}
    yield _gauges("raftlog_condition", "1 for each condition that `raft status` reports.", ["condition", "peer"], found)
    leases = {(row.node_id, row.lease): 1 for row in report.members if row.lease}
    text = "1 for the state of each member's read lease: held, or the reason why it is not."
    yield _gauges("raftlog_read_lease", text, ["peer", "state"], leases)
    learners = count_temporary_learners(report) if report.leader_id else {}
    yield _gauges("raftlog_temporary_learners", "Temporary learners, as the leader sees them.", ["state"], learners)


def _labelled(kind: Any, name: str, text: str, labels: list[str], values: Mapping[Any, float | None]) -> Metric:
    """Return a metric family of the class `kind`, with a sample for each of `values`.

    `values` is keyed by the single label's value, or by a tuple of label values. None values are omitted.
    """
    family = kind(name, text, labels=labels)
    for key, value in values.items():
        if value is not None:
            family.add_metric([key] if isinstance(key, str) else key, float(value))
    return cast(Metric, family)


_gauges = partial(_labelled, GaugeMetricFamily)
_counts = partial(_labelled, CounterMetricFamily)


def _members(status: NodeStatus) -> Iterator[Metric]:
    voters = sum(member.voter for member in status.members.values())
    yield GaugeMetricFamily("raftlog_voters", "Voters in the current configuration.", voters)
    peers = {peer: each for peer, each in status.members.items() if peer != status.node_id}
    for name, (text, key) in _PEER_GAUGES.items():
        yield _gauges(name, text, ["peer"], {peer: getattr(each, key) for peer, each in peers.items()})


def _histograms(name: str, text: str, label: str, histograms: Data) -> Metric:
    family = HistogramMetricFamily(name, text, labels=[label])
    for key, data in histograms.items():
        buckets = list(zip([*map(str, BUCKETS), "+Inf"], accumulate(data["counts"]), strict=True))
        family.add_metric([key], buckets, data["total"])
    return family


def _of_stages(stages: Data) -> Metric:
    text = "; ".join(f"{stage}: {description}" for stage, description in _STAGES.items())
    return _histograms("raftlog_stage_seconds", f"Time of each stage ({text}).", "stage", stages)


def _of_calls(status: NodeStatus, calls: Data) -> Iterator[Metric]:
    if (queue := status.call_queue) is None:
        return
    yield GaugeMetricFamily("raftlog_call_queue_length", "Calls in the leader's queue.", sum(queue.lengths.values()))
    yield GaugeMetricFamily("raftlog_call_queue_wait_seconds", "Age of the oldest waiting call.", queue.wait)
    yield _counts("raftlog_calls", "Calls that have ended at this leader.", ["command", "outcome"], calls["outcomes"])
    yield _histograms(
        "raftlog_call_wait_seconds", "Time from a call's arrival to its batch.", "command", calls["waits"]
    )
    yield _histograms("raftlog_call_duration_seconds", "Time of each run of a function.", "command", calls["durations"])


def _of_applications(activity: ActivityMonitor) -> Iterator[Metric]:
    waits = {event.value: histogram.as_data() for event, histogram in activity.histograms.items()}
    yield _histograms("raftlog_wait_seconds", "Waits of this host's application processes.", "event", waits)
    yield _counts("raftlog_conflicts", "Transactions that have conflicted.", ["table"], dict(activity.conflicts))
    yield _counts("raftlog_retries", "Retries after a conflict.", ["table"], dict(activity.retries))
    text = "Calls that an application process has refused by itself, after a refusal of the leader."
    yield _counts("raftlog_local_refusals", text, ["command"], dict(activity.refusals))
    text = "Queries that ran on the primary because this host was behind."
    yield CounterMetricFamily("raftlog_forwarded_queries", text, activity.forwarded_queries)


def _counters(status: NodeStatus, counts: Mapping[str, int], refusals: Refused) -> Iterator[Metric]:
    outcomes = {"applied": counts["applied"] - counts["failed"], "failed": counts["failed"]}
    yield _counts("raftlog_outcomes", "Client entries applied, by outcome.", ["outcome"], outcomes)
    yield CounterMetricFamily("raftlog_leader_changes", "Changes of leader or term seen.", counts["leader_changes"])
    yield CounterMetricFamily(
        "raftlog_protocol_violations", "Messages received that violate the protocol.", status.protocol_violations
    )
    yield _counts("raftlog_refused_connections", "Connections refused, by reason.", ["reason"], refusals["connections"])
    yield _counts("raftlog_refused_frames", "Frames refused, by reason.", ["reason"], refusals["frames"])
    yield GaugeMetricFamily("raftlog_sessions", "Client sessions that are open.", counts["sessions"])
    text = "Scheduled calls that have failed, up to 1,000. Only the leader counts them."
    yield GaugeMetricFamily("raftlog_failed_scheduled_calls", text, counts["failed_scheduled_calls"])
    text = "Scheduled calls that wait for another attempt, up to 1,000. Only the leader counts them."
    yield GaugeMetricFamily("raftlog_retrying_scheduled_calls", text, counts["retrying_scheduled_calls"])
    text = "Scheduled calls that are more than 10 s late, up to 1,000. Only the leader counts them."
    yield GaugeMetricFamily("raftlog_overdue_scheduled_calls", text, counts["overdue_scheduled_calls"])
    yield from _snapshots(status.snapshots)


def _snapshots(snapshots: SnapshotStatus | None) -> Iterator[Metric]:
    if snapshots is None:
        return
    pulling = snapshots.pulling or PullStatus()
    progress = {"received": pulling.bytes, "total": pulling.total}
    yield _gauges("raftlog_snapshot_bytes", "Progress of the snapshot being pulled.", ["what"], progress)
    yield GaugeMetricFamily("raftlog_snapshots", "Snapshots kept for peers.", len(snapshots.serving.snapshots))
    steps = snapshots.since_start.items()
    ends = {(step, outcome): counts[outcome] for step, counts in steps for outcome in OUTCOMES}
    text = "Snapshots created, pulled and installed, by outcome."
    yield _counts("raftlog_snapshot_steps", text, ["step", "outcome"], ends)
    size, time = ({step: counts[unit] for step, counts in steps} for unit in ("bytes", "seconds"))
    yield _counts("raftlog_snapshot_step_bytes", "Bytes created, received and installed.", ["step"], size)
    yield _counts("raftlog_snapshot_step_seconds", "Seconds spent, including failed attempts.", ["step"], time)
