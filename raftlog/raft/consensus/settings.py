"""The core's timeouts (in seconds) and limits. Byte limits count payloads only."""

from dataclasses import asdict, dataclass


@dataclass(frozen=True, slots=True)
class RaftSettings:
    """The timeouts and limits of Raft. Raises ValueError if the values cannot work together.

    heartbeat_interval must be well below election_timeout (§5.6: broadcastTime ≪ electionTimeout).
    """

    # A follower that hears no leader asks for an election after a random time in [election_timeout, 2 ×
    # election_timeout). A leader steps down if no majority answers for election_timeout. Delays extend both
    # (delays.py).
    election_timeout: float = 0.5
    heartbeat_interval: float = 0.1
    # A follower whose callers do not wait gets a newer commit_index this long after the commit. Entries may carry the
    # index along earlier.
    commit_delay: float = 0.0
    # How long new entries may wait for more, if that saves messages and syncs (append_entries.entries_due_at).
    batch_delay: float = 0.0
    # Whether this server promises to hold its votes (leases.py), and holds and grants read leases (read_leases.py).
    read_lease: bool = False
    # A slow follower gets its read lease back after keeping up for this long (slow_followers.py).
    lease_backoff: float = 120.0
    # A future voter's promotion is abandoned if that voter makes no progress for this long.
    catch_up_timeout: float = 30.0
    # A leader hands over to a server of higher priority once that has been ready to lead for this time.
    stabilization_period: float = 5.0
    # Limits of one AppendEntries. A single entry may be larger.
    max_append_bytes: int = 256 * 1024
    max_append_entries: int = 8192
    # Limits of what was sent to one peer and is not acknowledged yet.
    max_inflight_messages: int = 64
    max_inflight_bytes: int = 8 * 1024 * 1024
    # Limit of what was proposed to this leader and is not committed yet. Beyond this limit, propose() raises
    # Overloaded.
    max_uncommitted_bytes: int = 128 * 1024 * 1024
    # Recent entries kept in memory. Entries that are not stable stay in memory beyond this limit.
    max_window_bytes: int = 32 * 1024 * 1024
    # Limit of one take_unstable(), which the disk gets with one write and one sync.
    max_sync_bytes: int = 4 * 1024 * 1024

    def __post_init__(self) -> None:
        if not 0 < self.heartbeat_interval <= self.election_timeout / 2:
            raise ValueError(
                f"heartbeat_interval {self.heartbeat_interval} s must be above 0 and at most half of "
                f"election_timeout {self.election_timeout} s"
            )
        if not 0 <= self.commit_delay <= self.heartbeat_interval:
            raise ValueError(
                f"commit_delay {self.commit_delay} s must be from 0 to heartbeat_interval {self.heartbeat_interval} s"
            )
        for name, value in asdict(self).items():
            if name.startswith("max_") and value < 1:
                raise ValueError(f"{name} is {value}; it must be at least 1")

    @property
    def vote_hold(self) -> float:
        """Seconds for which a follower promises to elect no other leader. No lease is longer.

        A failover waits for the promise, so the promise is no longer than necessary for a lease to outlast a few late
        heartbeats.
        """
        return min(self.election_timeout, max(0.5, 5 * self.heartbeat_interval))

    @property
    def tolerated_delay(self) -> float:
        """The seconds that a sync, a pause or a round trip may take without extending the timeouts."""
        return self.election_timeout / 4

    @property
    def suspicion_jitter(self) -> float:
        """Longest random wait in seconds between losing the connection to the leader and asking for an election.

        The first candidate is usually done before the second begins.
        """
        return min(0.025, self.heartbeat_interval / 4)
