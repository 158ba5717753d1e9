"""The status that a node reports, and the report on the whole cluster that status.py builds from those statuses.

Field names are the keys on the wire and in `raft status --json`. During an upgrade, a node may omit fields or send
unknown ones, so every field of a status has a default. Indices are inclusive, and durations are in seconds.
"""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from raftlog.raft.server.problems import Problem
from raftlog.raft.transport.connection_failures import ConnectionFailure

UNKNOWN: Final = "unknown"

# A part of the status whose keys are defined by the component that reports the part.
Section = dict[str, Any]


class WithheldLease(Struct):
    """Why the leader gives a slow follower no read lease, and for how much longer if the follower keeps up."""

    reason: str = ""
    seconds: float = 0.0


class MemberStatus(Struct, kw_only=True):
    """A member as one node sees it. Values that only a leader knows are None on other nodes."""

    address: str = ""
    found_at: str = ""  # the address at which the member was last found
    incarnation: str = ""
    priority: int = 0
    may_lead: bool | None = None  # whether leadership may be transferred to the member
    voter: bool = False
    learner: bool = False
    runs: list[str] = []  # the member's processes, if it is running twice
    connected: bool = False
    last_error: str = ""
    last_contact: float | None = None
    round_trip: float | None = None  # smoothed, from the leader; it includes the peer's sync of new entries
    clock_error: float | None = None  # how far the member's wall clock is ahead of the median of the voters' clocks
    has_wrong_clock: bool = False
    match_index: int | None = None
    next_index: int | None = None
    lag: int | None = None
    lease: str = ""  # a LeaseState (raft/consensus/state.py), or "" if this node cannot tell
    lease_withheld: WithheldLease | None = None


class TemporaryLearnerStatus(Struct, kw_only=True):
    """A temporary learner as one node sees it. Only the leader knows more than its address."""

    address: str = ""
    is_silent: bool = False
    is_fetching_snapshot: bool = False
    lag: int | None = None  # entries that it has not applied


class CommitFailure(Struct):
    """Why a host's applications cannot commit on the PostgreSQL server of the member `server`, which is the primary."""

    server: str = ""
    cause: str = ""  # docs/reference/metrics.md lists these
    text: str = ""
    others_can_commit: bool = False  # whether the leader has found a voter that can


ACCEPT_ENTRY: Final = "accept_entry"  # the request of `raft repair --accept`


class HeldEntry(Struct, frozen=True):
    """An entry at which a single voter waits for the operator (rule: replayed entries)."""

    index: int
    reason: str
    cluster_id: str  # of the cluster that has committed the entry


class NodeStatus(Struct, kw_only=True):
    """A node's response to the request "status"."""

    node_id: str = ""
    cluster_id: str = ""
    incarnation: str = ""
    role: str = UNKNOWN
    current_term: int = 0
    voted_for: str = ""
    leader_id: str = ""
    ineligible: str = ""  # why this node may not lead
    commit_index: int = 0
    last_applied: int = 0
    last_index: int = 0
    stable_index: int = 0
    first_index: int = 0
    configuration_index: int = 0
    configuration: Section = {}  # as configuration_as_data() returns it
    configuration_committed: bool = False
    log_time: int = 0  # microseconds since the epoch
    # On a leader, how far log time is ahead of a majority's clocks, if log time is far ahead.
    log_time_ahead: float = 0.0
    timeout_extension: float = 0.0  # the seconds that recent delays add to the election timeout
    elections: dict[str, int] = {}  # those of the last hour that no leader has requested, by likely cause
    protocol_violations: int = 0
    waiting_proposals: int = 0
    has_read_lease: bool = False
    write_lock: Section | None = None
    members: dict[str, MemberStatus] = {}
    former_members: dict[str, MemberStatus] = {}
    temporary_learners: dict[str, TemporaryLearnerStatus] = {}  # they are not among the `members`
    is_temporary: bool = False  # whether this node runs as one
    problems: list[Problem] = []
    warnings: list[str] = []
    warning_topics: dict[str, str] = {}  # a warning -> its WarningTopic, if it has one
    paused_schedules: list[str] = []  # the names of their commands, on a leader
    database: str = ""  # the release of SQLite or PostgreSQL
    threads: dict[str, Section] = {}
    # The process.
    overdue: list[str] = []
    healthy: bool = False
    cluster: str = ""
    version: str = ""
    pid: int = 0
    uptime: float = 0.0
    address: str = ""
    certificate_expiry: dict[str, float] | None = None
    disk: dict[str, int] = {}
    # The components. A node has only the ones that its settings and its database require.
    drained: bool = False
    feature_version: int | None = None
    supported_feature_version: int | None = None
    call_queue: Section | None = None  # "lengths" by command, and the seconds of the longest "wait"
    primary: Section | None = None
    commit_failure: CommitFailure | None = None
    # Why the node has handed over the role of the primary, and may not have that role again yet.
    server_failure: str = ""
    snapshots: Section | None = None
    scrub: Section | None = None
    vacuum: Section | None = None
    fingerprint: Section | None = None
    divergence: Section | None = None
    differing_peers: dict[str, str] = {}
    backup: Section | None = None
    last_backup: Section | None = None
    backup_keys: list[str] | None = None  # the fingerprints of BACKUP_ENCRYPTION_KEYS, in their order
    held_entry: HeldEntry | None = None


class SelfReported(Struct, kw_only=True):
    """The fields of a MemberReport that are copied from the member's NodeStatus.

    All are None if it is unreachable.
    """

    role: str | None = None
    current_term: int | None = None
    leader_id: str | None = None
    commit_index: int | None = None
    last_applied: int | None = None
    last_index: int | None = None
    first_index: int | None = None
    healthy: bool | None = None
    drained: bool | None = None
    problems: list[Problem] | None = None
    warnings: list[str] | None = None
    warning_topics: dict[str, str] | None = None
    divergence: Section | None = None
    differing_peers: dict[str, str] | None = None
    held_entry: HeldEntry | None = None
    commit_failure: CommitFailure | None = None
    server_failure: str | None = None
    disk: dict[str, int] | None = None
    snapshots: Section | None = None
    scrub: Section | None = None
    waiting_proposals: int | None = None
    uptime: float | None = None
    version: str | None = None
    cluster_id: str | None = None
    incarnation: str | None = None
    database: str | None = None
    timeout_extension: float | None = None
    elections: dict[str, int] | None = None
    backup: Section | None = None
    last_backup: Section | None = None
    backup_keys: list[str] | None = None
    certificate_expiry: dict[str, float] | None = None
    feature_version: int | None = None
    supported_feature_version: int | None = None


class MemberReport(SelfReported, kw_only=True):
    """A member's row of the report: the member's own status, and what the other nodes know about that member."""

    node_id: str
    address: str = ""
    logged_address: str = ""
    logged_incarnation: str = ""
    reachable: bool = False
    up: bool = False  # the member is reachable, and has no condition that keeps it from serving
    error: ConnectionFailure | None = None
    last_end: tuple[str, str] | None = None
    # Peer -> why a new connection from this node to that peer failed, or None on success.
    reaches: dict[str, ConnectionFailure | None] = {}
    links: dict[str, bool] = {}  # peer -> whether this node has a connection to that peer
    last_contact: float | None = None
    silent: bool = False
    round_trip: float | None = None
    clock_error: float | None = None
    has_wrong_clock: bool = False
    lag: int | None = None
    lease: str = ""
    lease_withheld: WithheldLease | None = None
    kind: str = ""
    priority: int | None = None
    runs: list[str] = []
    behind: int | None = None  # entries that the leader has committed and the member has not applied
    backlog: int | None = None  # entries that the member knows to be committed and has not applied
    log_bytes: int | None = None


class ClusterReport(Struct, kw_only=True):
    """What `raft status`, the admin and the metrics show about the cluster."""

    here: str = ""  # the ID of this host's node
    leader_id: str | None = None
    term: int | None = None
    cluster_id: str | None = None  # "" until the cluster is formed, and None if no member list was found
    voters: int = 0
    voters_answering: int = 0
    voters_up: int = 0
    # The only voter has no node process: each process that writes acts as the node (node/one_voter.py).
    runs_in_clients: bool = False
    commit_index: int | None = None
    log_time_ahead: float | None = None
    write_lock: Section | None = None
    primary: Section | None = None
    configuration: Section | None = None
    members: list[MemberReport] = []
    temporary_learners: dict[str, TemporaryLearnerStatus] = {}  # only this host's own node has a row in `members` too
    feature_version: int | None = None
    last_backup: Section | None = None
    first_expiry: Section | None = None
    outdated_members: list[str] = []  # in this host's MEMBERS, although the cluster does not have them any more
    paused_schedules: list[str] = []  # the names of their commands
    unapplied_migrations: list[str] = []  # of this host's code. Only `raft status` looks for them
    conditions: list[Section] = []  # as describe_condition() returns them
    majority: bool = False
    can_write: bool = False
    exit_code: int = 0
    health: str = ""
