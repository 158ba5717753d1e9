"""Figure 2's "State" box, field by field: what the rule files read and change.

Each rule of Figure 2 is a function over one ServerState. Class Raft (raft.py) is a ServerState whose methods are
these functions. The caller holds the server's monitor. A failed assertion is a bug in raftlog.
"""

import random
from collections import deque
from collections.abc import Sequence
from dataclasses import InitVar, dataclass, field
from math import inf
from typing import Final, NamedTuple

from raftlog.exceptions.proposals import NotLeader
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.events import Event
from raftlog.raft.consensus.extension import Cause, Extension
from raftlog.raft.consensus.log import RaftLog
from raftlog.raft.consensus.log_base import SnapshotWanted, Transfer
from raftlog.raft.consensus.messages import AppendEntriesResponse, RaftMessage
from raftlog.raft.consensus.progress import Progress
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.raft.consensus.state import HardState, Role

REMEMBERED_ELECTIONS: Final = 1_000


class PeerClock(NamedTuple):
    """How far a server's wall clock is ahead of this server's monotonic one, in microseconds (clocks.py)."""

    least: int
    most: int

    @property
    def middle(self) -> int:
        return (self.least + self.most) // 2


class LeaderRead(NamedTuple):
    """A read that waits on the leader: one of its own, or of the follower `origin`."""

    origin: str
    request_id: int
    # commit_index when the read's round began; 0 if no entry of the leader's term was committed by then.
    read_index: int = 0


@dataclass(slots=True, eq=False)
class GrantedLease:
    """A read lease on which one process of a follower may be relying. Only read_leases.py changes the lease."""

    # The last index that this process has acknowledged. No later entry commits before `until`.
    match_index: int
    until: float = -inf
    # The highest number of a request that was granted.
    number: int = 0


@dataclass(slots=True, eq=False)
class Candidacy:
    """One election or pre-vote of this server. Only request_vote.py changes this, except as `asked_at` says."""

    began_at: float
    # The cluster is being formed: every first member must vote, and state an empty log (rule: first election).
    is_first_election: bool
    leadership_transfer: bool
    # Voter -> whether it granted its vote. A voter without an answer is missing.
    votes: dict[str, bool] = field(default_factory=dict)
    # When each voter was last asked. A voter that does not answer is asked again (§5.1: servers retry RPCs).
    # Raft.peer_reset() removes a voter, which is then asked at once.
    asked_at: dict[str, float] = field(default_factory=dict)
    # The incarnations that the voters of a first election stated. Entry 1 records them.
    incarnations: dict[str, str] = field(default_factory=dict)
    # Why votes were refused, for logging.
    reasons: list[str] = field(default_factory=list)
    # The clocks of the voters, from their votes. Leadership takes them over.
    clocks: dict[str, PeerClock] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Leadership:
    """The volatile state on leaders (Figure 2), except `progress`: this state exists only while a server leads."""

    # Index of this term's first entry. No entry before this one is committed by counting (§5.4.2).
    first_own_index: int
    began_at: float
    # The clocks of the peers that have stated theirs. Changes: clocks.py.
    clocks: dict[str, PeerClock]

    # The newest heartbeat round, and when it began. `rounds`: round -> the round's beginning, while that round's
    # answers still count. Changes, also of quorum_acked_at: rounds.py.
    round: int = 0
    round_began_at: float = -inf
    rounds: dict[int, float] = field(default_factory=dict)
    # The latest time T for which a majority has acknowledged a message sent at T or later; at first began_at.
    quorum_acked_at: float = field(init=False)

    # Reads without a round. Only reads.py changes this field and the next four.
    reads_waiting: list[LeaderRead] = field(default_factory=list)
    # Reads in a round that is under way, with its number.
    reads_in_round: deque[tuple[int, list[LeaderRead]]] = field(default_factory=deque)
    # Reads whose round was answered, while no entry of this term is committed yet.
    reads_confirmed: list[LeaderRead] = field(default_factory=list)
    # The newest round that reads wait for.
    read_round: int = 0
    # The followers that are sent that round at once. The others get the round with their next heartbeat.
    read_quorum: frozenset[str] = frozenset()
    # TimeoutNow was sent in this term, which ended the lease. Changes: leases.end_lease(). Invariant: stays true.
    lease_is_over: bool = False
    # When to begin a new term for that reason, because the transfer has failed. Changes: timeout_now.py.
    reelection_at: float = inf
    # When to extend the lease of the leader's own host. Changes: read_leases.renew_own_lease().
    renews_own_lease_at: float = -inf
    # By follower and run_id. They outlast a follower's Progress, and its process. Changes: read_leases.py.
    granted_leases: dict[tuple[str, int], GrantedLease] = field(default_factory=dict)

    # commit_index when this server last became the primary. Followers may have applied the entries up to here before
    # the primary. Changes: primary.note_visible().
    unlimited_index: int = 0

    # When commit_index last rose. Changes: advance_commit_index().
    committed_at: float = -inf
    # Own entries that are not committed: (last index, bytes) of each proposal, and the sum of the bytes.
    # Changes: append_own() adds, advance_commit_index() removes.
    uncommitted: deque[tuple[int, int]] = field(default_factory=deque)
    uncommitted_bytes: int = 0

    # The voter to which leadership is being handed, and until when. "": no transfer. Changes: timeout_now.py.
    transfer_to: str = ""
    transfer_deadline: float = inf
    timeout_now_sent: bool = False
    # This leader hands over because of priorities. Invariant: the target has a higher priority.
    transfer_for_priority: bool = False
    # When to check again whether another server should lead, and last_index at the last check (priority.py).
    # clocks.check_clocks() also brings the next check forward.
    next_check_at: float = field(init=False)
    checked_index: int = field(init=False)

    # Servers that the newest configuration removed, with the incarnations that they had. The leader sends them the
    # log until they know that entry committed, or until `leaving_until` (membership.py).
    leaving: dict[str, Server] = field(default_factory=dict)
    leaving_until: float = field(init=False)

    # What the next batch of temporary learners adds and removes, and the earliest time for that batch.
    # Changes: temporary_learners.py. membership.change_configuration() also postpones the batch.
    join_requests: dict[str, Server] = field(default_factory=dict)
    leave_requests: set[str] = field(default_factory=set)
    next_batch_at: float = -inf
    # The snapshot index that temporary learners are offered, and until when. Changes: install_snapshot.py.
    shared_snapshot_index: int = 0
    shared_snapshot_until: float = -inf

    # How far each known clock is from the median, in microseconds, and the servers whose clock is too far from the
    # median. Changes: clocks.py.
    clock_errors: dict[str, int] = field(default_factory=dict)
    wrong_clocks: set[str] = field(default_factory=set)
    # The log time that was last computed (0: none was), and when. Changes: log_time.py.
    log_time: int = 0
    log_time_at: float = field(init=False)

    def __post_init__(self) -> None:
        self.quorum_acked_at = self.next_check_at = self.leaving_until = self.log_time_at = self.began_at
        self.checked_index = self.first_own_index


@dataclass(kw_only=True, eq=False, repr=False)
class ServerState:
    """All state of one server. Not thread-safe. Only consensus/ changes its fields, except `transfer`.

    Args:
        incarnation: identifies this server's data directory. A vote counts only for the recorded incarnation.
        log: as storage holds it; all of it is stable.
        hard_state: as storage holds it.
        first_members: members of a cluster that may not be formed yet. Without them an empty server only waits.
        new_cluster_id: the cluster id that entry 1 records if this server wins the first election.
        last_applied: index that the state machine has applied already, which is therefore committed. The index is below
            log.base if the database is gone or older than the log. Then `wanted_snapshot` says what is needed.
    """

    node_id: str
    incarnation: str
    settings: RaftSettings
    # Durable: an entry before it is acknowledged, or counted on this server (log.stable_index).
    log: RaftLog
    hard_state: InitVar[HardState]
    rng: random.Random
    now: InitVar[float]
    # Used only while the log is empty (rule: first election).
    first_members: Configuration | None = None
    new_cluster_id: str = ""
    # Whether this server joins as a temporary learner (temporary_learners.py).
    is_temporary: bool = False
    # Highest index applied to the state machine. The index is below log.base.index if the database is gone, or older
    # than the log (install_snapshot.py). Changes: applied_to(), machine_is_at(), need_snapshot(). Invariant: decreases
    # only if the database was lost or replaced, or needs a snapshot.
    last_applied: int = 0

    def __post_init__(self, hard_state: HardState, now: float) -> None:  # noqa: PLR0915  (one for each field)
        # Persistent state (Figure 2)

        # Latest term this server has seen. Changes: roles.set_term(). Invariant: never decreases.
        # Durable: before any message that depends on the term leaves (unsaved_hard_state).
        self.current_term = hard_state.current_term
        # Candidate that received this server's vote in current_term, or "".
        # Changes: roles.set_term(), become_candidate(), request_vote.py.
        # Invariant: within a term, changes once, from "".
        # Durable: before the vote leaves. The server's vote for itself counts only then, too.
        self.voted_for = hard_state.voted_for
        # Nonzero if the disk has lost acknowledged data. The ID identifies the recovery (recovery.py).
        # Changes: recovery.learn(), notice_end(); `raft repair`. Durable: as the two fields above.
        self.recovery_id = hard_state.recovery_id
        # The three fields, as the disk is known to hold them. Changes: Raft.hard_state_saved().
        self.saved_hard_state = hard_state

        # Volatile state (Figure 2)

        # Highest log index known to be stored on a majority, and so safe to apply.
        # Changes: advance_commit_index() on a leader; receive_append_entries() on a follower;
        # restore_snapshot() and machine_is_at(), since a database holds only committed entries.
        # Invariant: last_applied <= commit_index <= log.last_index; never decreases.
        # Durable: no. The leader's leader_commit rebuilds the index after a restart. The index begins with the entries
        # that were applied or compacted: those entries were committed.
        self.commit_index = max(self.last_applied, self.log.base.index)

        # Changes: roles.py. Invariant: only along LEGAL_MOVES.
        self.role = Role.FOLLOWER
        # The server that leads current_term, as far as this server knows, or "". Changes: roles.py.
        # Invariant: within a term, changes only between "" and one id; the own id exactly while role is LEADER.
        self.leader_id = ""
        # The newest configuration in the log, committed or not (§6); first_members while the log is empty.
        # Changes: roles.refresh_configuration().
        self.configuration = Configuration()
        self.configuration_index = 0
        # Whether a committed configuration excludes this server. Changes: removal.py. Invariant: stays true.
        self.is_removed = False
        # The barrier of the recovery, and the term of the leader that named the barrier. Changes: recovery.py.
        # Index 0: there is no barrier, and the term means nothing.
        self.recovery_index = self.recovery_term = 0
        # The host said that this server must not lead. Changes: Raft.stop_serving(). Invariant: stays true.
        self.has_stopped_serving = False

        # Why this server is ineligible to lead, as reported by its host (for example, a full disk), or "".
        # Changes: priority.set_ineligible(). Durable: no.
        self.ineligible = ""
        # Whether a leader still accepts entries while `ineligible` is set. Changes: priority.set_ineligible().
        self.ineligible_takes_entries = False

        # PostgreSQL's primary (primary.py). On SQLite, these stay 0.

        # The epoch in which this server is the primary, or 0, and the entry as of which that is known.
        # Changes: note_visible(), which is also called when the database is replaced.
        self.primary_epoch = self.noted_visible_index = 0
        # The epoch that the current leader has stated. Changes: receive_append_entries(), set_leader().
        self.stated_epoch = 0
        # No entry beyond this is applied; 0: no leader has set a limit. Changes: learn_limit().
        # Invariant: never decreases.
        self.apply_limit = 0

        # Snapshots (install_snapshot.py)

        # The last offer of a leader, until the logs agree.
        # Changes: install_snapshot.py, receive_append_entries(), become_leader().
        self.snapshot_offer: SnapshotWanted | None = None
        # A snapshot must bring the database to this index. The index means nothing once last_applied has caught up.
        # Changes: restore_snapshot(), need_snapshot(), machine_is_at().
        self.installing_index = 0
        # How much of a snapshot this server has pulled, as its host says. Changes: raft/server/snapshots.py, apply.py.
        self.transfer = Transfer()

        # Time-driven rules (timing.py)

        # The latest time that an input carried. Inputs without a time count as of then.
        self.latest_now = now
        # How far the host's wall clock is ahead of its monotonic one, in microseconds; 0: not known. `majority_offset`
        # is the same for the majority's time, as the newest leader knew that time. Changes: clocks.py.
        self.wall_offset = self.majority_offset = 0
        # The same for a leader's estimate of the cluster's time, and that leader's term. Changes: cluster_time.py.
        self.cluster_offset = self.cluster_offset_term = 0
        self.last_estimate = 0  # what cluster_time.estimate() has last returned

        # What recent delays add to the timeouts, and the time and likely cause of the latest elections, for the status.
        # Changes: delays.py.
        self.extension = Extension()
        self.heartbeat_extension = Extension()  # for a follower's wait for its leader, which fewer delays affect
        self.slow_sync_at = -inf  # when a slow sync was last observed
        self.elections: deque[tuple[float, Cause]] = deque(maxlen=REMEMBERED_ELECTIONS)
        # When an election is due; inf if this server may not campaign, or leads.
        # Changes: timing.py, delays.py, start_pre_vote(), become_leader(), learn_removal().
        self.election_deadline = inf
        # When a message of the current leader last arrived, or -inf. Changes: hear_leader(), set_leader().
        self.last_heard_at = -inf
        # When the connection to the leader was lost; -inf otherwise. suspect_leader() sets this.
        # A new term clears this, and so does hear_leader() after half a heartbeat interval.
        self.suspected_at = -inf
        # When this server voted, for itself or another, in an election whose result it is waiting for; otherwise -inf.
        # Changes: roles.py, request_vote.py.
        self.voted_at = -inf
        # The last term in which this server gave up its pre-vote for a rival, or -1. Changes: request_vote.py.
        self.gave_way_in_term = -1
        # Until then nobody gets this server's vote, itself included, except a server that the leader chose (leases.py).
        # Changes: leases.hold_votes(), and read_leases.py on a leader. Invariant: never decreases.
        self.votes_held_until = -inf

        # Changes: roles.py. Invariant: set exactly while role is PRE_CANDIDATE or CANDIDATE.
        self.candidacy: Candidacy | None = None
        # Invariant: set exactly while role is LEADER. `progress` is empty on all other servers.
        # Changes: roles.py. membership.drop_removed_peer() also removes a peer from `progress`.
        self.leadership: Leadership | None = None
        self.progress: dict[str, Progress] = {}

        # Outputs, until Raft.take_ready()

        # Responses that may be sent once the hard state is saved.
        self.replies: list[RaftMessage] = []
        # Acknowledgements that may be sent once this server's disk has the log up to the index.
        # Invariant: all are of current_term.
        self.acks: list[tuple[int, AppendEntriesResponse]] = []
        self.events: list[Event] = []
        # Own reads that ended: (request_id, read_index). An index of 0 means that the read was refused.
        self.finished_reads: list[tuple[int, int]] = []

        # Reads of a follower that are not sent yet; and the ones that were sent to leader_id, by the id of the request.
        self.reads_to_forward: list[int] = []
        self.forwarded_reads: dict[int, list[int]] = {}
        # Begins at random, so that an answer to the process before a restart matches no request.
        self.next_read_request = self.rng.getrandbits(48)

        # This server's read lease. Only read_leases.py changes these fields.

        # Tells this process from earlier ones, whose leases may still be in use on this host.
        self.run_id = self.next_read_request
        self.wants_lease = False
        # When the lease ends. Use read_leases.lease_expiry(), which has further conditions.
        self.lease_until = -inf
        # As in LeaseRequest. Invariant: leases_released_below <= next_lease_request; neither decreases.
        self.next_lease_request = self.leases_released_below = 0
        # Whether the leader's last message had a grant, so that the leader's commits may be waiting for this server.
        self.is_granted_lease = False

        # Members that were reached at a different address: (the configured address, the new one).
        # Changes: membership.note_address(). The leader that writes them into the log empties this.
        self.moved: dict[str, tuple[str, str]] = {}
        # Servers, perhaps this one, whose incarnation is not the recorded one. Each gives one event.
        # Changes: has_recorded_incarnation(), is_for_another_incarnation().
        self.mismatches: set[str] = set()

    @property
    def as_leader(self) -> Leadership:
        """The leader's state, for code that runs only on a leader. Other code checks `leadership`."""
        assert self.leadership is not None, f"{self.node_id} is {self.role.value}, not the leader"
        return self.leadership

    def must_lead(self) -> Leadership:
        """Return the leader's state, for a request from outside the core. Raises NotLeader on any other server."""
        if self.leadership is None:
            raise NotLeader(self.leader_id)
        return self.leadership

    def append_own(self, payloads: Sequence[bytes], log_time: int = 0) -> int:
        """Append entries to the leader's log, count them as uncommitted, and return the index of the first one."""
        leadership, first_index = self.as_leader, self.log.last_index + 1
        size = self.log.append_new(self.current_term, payloads, log_time)
        leadership.uncommitted.append((self.log.last_index, size))
        leadership.uncommitted_bytes += size
        return first_index

    @property
    def as_candidate(self) -> Candidacy:
        """The state of a server that stands for election, or asks for a pre-vote."""
        assert self.candidacy is not None, f"{self.node_id} is {self.role.value}, not a candidate"
        return self.candidacy

    @property
    def unsaved_hard_state(self) -> HardState | None:
        saved = self.saved_hard_state
        is_saved = saved.current_term == self.current_term and saved.voted_for == self.voted_for
        if is_saved and saved.recovery_id == self.recovery_id:
            return None
        return HardState(self.current_term, self.voted_for, self.recovery_id)

    @property
    def visible_index(self) -> int:
        """The last entry whose rows the project's queries on this host see.

        The index exceeds last_applied only on PostgreSQL's primary, which writes raftlog's own tables later.
        """
        return max(self.last_applied, self.noted_visible_index)

    @property
    def lacks_database(self) -> bool:
        """Whether only a snapshot can bring the database up to date.

        The log no longer holds the entries that the database needs, or a snapshot is being installed. Such a server
        votes and takes entries, but applies none and does not lead.
        """
        return self.last_applied < max(self.log.base.index, self.installing_index)

    @property
    def suspects_leader(self) -> bool:
        return self.suspected_at > -inf

    @property
    def election_timeout(self) -> float:
        """The configured timeout with its present extension. No lease may use it (rule: adaptive timeouts)."""
        return self.settings.election_timeout + self.extension.at(self.latest_now)

    def extension_for(self, progress: Progress) -> float:
        """Return the seconds that a leader adds to any wait for this follower."""
        return max(self.extension.at(self.latest_now), progress.extension.at(self.latest_now))

    def timeout_for(self, progress: Progress) -> float:
        """Return how long to wait for this follower: the election timeout, plus the extension for observed delays."""
        return self.settings.election_timeout + self.extension_for(progress)

    def catch_up_timeout_for(self, progress: Progress) -> float:
        return self.settings.catch_up_timeout + self.extension_for(progress)

    @property
    def quorum_deadline(self) -> float:
        """When a leader steps down because no majority answers (dissertation §6.2); inf on others."""
        if self.leadership is None:
            return inf
        return self.leadership.quorum_acked_at + self.election_timeout
