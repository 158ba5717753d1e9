"""The profile that a seed gives to a run: the quality of network and disks, and the kinds and rates of faults."""

import random
from dataclasses import dataclass, field, replace
from typing import Final

from raftlog.raft.consensus.leases import CLOCK_DRIFT
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.raft.consensus.temporary_learners import REMOVED_AFTER, SILENT_AFTER
from tests.simulation.network import NetworkProfile

INFINITY: Final = float("inf")
RIGHT_CLOCK_SKEW: Final = CLOCK_DRIFT / 2.2  # rates within this of 1 differ by just under CLOCK_DRIFT
# The most temporary learners at once -> the percentage of seeds. Large numbers are rare, because those runs are slow.
LEARNER_COUNTS: Final = {0: 80.0, 2: 9.0, 4: 7.5, 10: 2.5, 50: 1.0}


@dataclass(slots=True)
class Profile:
    """draw_profile() makes one for each run, from its seed. Times in seconds, sizes in bytes."""

    settings: RaftSettings
    network: NetworkProfile
    segment_bytes: int
    # The longest waits of the log-sync thread and of the state-machine thread. Each wait is a random part of that.
    sync_delay: float
    apply_delay: float
    clients: int
    # The number of further clients, which only read.
    readers: int
    keys: int
    # Commands are made larger by up to so many bytes: batches of several sectors can be torn.
    largest_padding: int
    # Share of operations that read through ReadIndex.
    read_share: float
    think_time: float
    # Names of faults that happen in this run (tests.simulation.faults), and after how many events one on average.
    faults: list[str] = field(default_factory=list)
    events_per_fault: float = 60.0
    # Clocks run at rates between 1 - skew and 1 + skew.
    clock_skew: float = 0.0
    # Optional features of the run (see faults.py), and the mean number of events between two actions of operators.
    features: tuple[str, ...] = ()
    events_per_action: float = INFINITY
    # A node compacts its log after so many applied entries. `kept_tail` more stay for followers that are behind.
    compact_after: int = 1 << 60
    kept_tail: int = 0
    chunk_bytes: int = 1000
    # Like `faults` and `events_per_fault`, for those of lease_faults.py.
    lease_faults: list[str] = field(default_factory=list)
    events_per_lease_fault: float = INFINITY
    # Whether the clocks break the assumption of leases, so that reads by lease may be stale.
    has_wrong_clocks: bool = True
    # The nodes whose settings differ from `settings`.
    other_settings: dict[str, RaftSettings] = field(default_factory=dict)
    # The most temporary learners that run at once, and the mean number of events between two operations on them.
    learners: int = 0
    events_per_learner_fault: float = INFINITY
    # These replace SILENT_AFTER and REMOVED_AFTER of temporary_learners.py, in election timeouts.
    silent_after: int = SILENT_AFTER
    removed_after: int = REMOVED_AFTER

    @property
    def steps_per_event(self) -> float:
        """How much longer the run is than its options say, because the messages of learners use up steps."""
        return 1 + self.learners / 8

    @property
    def has_leases(self) -> bool:
        return self.settings.read_lease

    def describe(self) -> str:
        return (
            f"network {self.network}, segments of {self.segment_bytes} bytes, {self.clients} clients, "
            f"faults {', '.join(self.faults) or 'none'} every {self.events_per_fault:.0f} events, "
            f"besides {' and '.join(self.features) or 'nothing'} every {self.events_per_action:.0f} events, "
            f"against leases {', '.join(self.lease_faults) or 'nothing'}, "
            f"up to {self.learners} temporary learners, removed after {self.removed_after} election timeouts, "
            f"other settings on {', '.join(self.other_settings) or 'no node'}"
        )


def draw_features(rng: random.Random, profile: Profile) -> None:
    """Draw the optional features. About half of the runs change members, and half compact logs and lose databases.

    Some runs repair damaged disks, suspend machines, or set disks back. The features have a random source of their own,
    so that the rest of the profile does not depend on them.
    """
    has_members, has_snapshots, has_repair = rng.random() < 0.5, rng.random() < 0.5, rng.random() < 0.4
    profile.features = ("members",) * has_members + ("snapshots",) * has_snapshots + ("repair",) * has_repair
    profile.events_per_action = rng.choice((30.0, 80.0, 200.0))
    profile.settings = replace(profile.settings, catch_up_timeout=rng.choice((1.0, 3.0)))
    if has_snapshots:
        profile.compact_after = rng.choice((2, 10, 40))
        profile.kept_tail = rng.choice((0, 2, 10))
        profile.chunk_bytes = rng.choice((200, 1000, 10_000))
    if rng.random() < 0.4:
        profile.features += ("clocks",)
    if not has_snapshots and rng.random() < 0.5:
        profile.features += ("old-disks",)


def draw_application_faults(rng: random.Random, profile: Profile, *, is_targeted: bool) -> None:
    """For the workload on SQLite: stop applications, and cut off lock holders and leaders (sql/faults.py)."""
    profile.features = ("applications",)
    profile.events_per_action = 250.0 if is_targeted else rng.choice((100.0, 250.0, 600.0))
    if is_targeted or rng.random() < 0.5:  # without other faults, many more transactions overlap
        profile.faults, profile.network.drop, profile.network.slow = [], 0.0, 0.0
        profile.network.max_delay = min(profile.network.max_delay, 0.02)


def draw_leases(rng: random.Random, profile: Profile, fault_names: list[str]) -> None:
    """Switch leases on, with a few of their faults. If only one is given, the run has no others.

    The clocks keep to their condition: no jumps, and rates that differ by less than CLOCK_DRIFT.
    """
    # A run is too short for a slow holder to get its lease back after the default period.
    period = rng.choice((0.5, 0.5, profile.settings.stabilization_period))
    profile.settings = replace(profile.settings, read_lease=True, stabilization_period=period)
    profile.has_wrong_clocks, profile.clock_skew = False, rng.choice((0.0, RIGHT_CLOCK_SKEW))
    profile.faults = [name for name in profile.faults if name not in ("clock-rate", "clock-jump")]
    profile.lease_faults = sorted(rng.sample(fault_names, min(rng.choice((1, 3, 5)), len(fault_names))))
    profile.events_per_lease_fault = rng.choice((120.0, 250.0))
    profile.readers = max(profile.readers, 2)
    if len(fault_names) == 1:
        profile.events_per_action = INFINITY
    if len(fault_names) == 1 or rng.random() < 0.5:  # a lease needs a lasting leader, and holders that answer in time
        profile.faults, profile.network.drop, profile.network.slow = [], 0.0, 0.0
        profile.network.max_delay = min(profile.network.max_delay, 0.02)
        profile.events_per_action = max(profile.events_per_action, 200.0)
        profile.features = tuple(name for name in profile.features if name not in ("repair", "clocks", "old-disks"))


def draw_unequal_hosts(rng: random.Random, profile: Profile, node_ids: list[str]) -> None:
    """In some runs with leases, clocks are far off. In some, a few nodes have no leases, or other timeouts."""
    if rng.random() < 0.2:
        profile.has_wrong_clocks, profile.clock_skew = True, rng.choice((0.05, 0.3))
        profile.faults = sorted({*profile.faults, "clock-rate", "clock-jump"})
        profile.lease_faults.append("clock-stops")
    if rng.random() < 0.3:
        others = (
            replace(profile.settings, read_lease=False),
            replace(profile.settings, election_timeout=0.3, heartbeat_interval=0.05),
            replace(profile.settings, election_timeout=1.0, heartbeat_interval=0.2),
        )
        profile.other_settings = {node_id: rng.choice(others) for node_id in sorted(rng.sample(node_ids, 2))}


def draw_learners(rng: random.Random, profile: Profile, count: int | None) -> None:
    """Let up to `count` temporary learners come and go while operators change the members. None draws the number."""
    (drawn,) = rng.choices(list(LEARNER_COUNTS), list(LEARNER_COUNTS.values()))
    profile.learners = drawn if count is None else count
    if not profile.learners:
        return
    profile.events_per_learner_fault = rng.choice((60.0, 150.0))
    # Learners need snapshots, which draw_features() does not combine with old disks either.
    profile.features = tuple(sorted({*profile.features, "members"} - {"old-disks"}))
    # Each request of an operator postpones the batches, and a learner can join only while there is a leader.
    profile.events_per_action = max(profile.events_per_action, rng.choice((200.0, 500.0)))
    profile.events_per_fault = max(profile.events_per_fault, rng.choice((50.0, 200.0)))
    if rng.random() < 0.85:  # few simulated leaders last long enough for the real limits
        profile.silent_after, profile.removed_after = rng.choice(((1, 2), (2, 4)))


def draw_profile(rng: random.Random, fault_names: list[str]) -> Profile:
    """A random profile, with one kind of fault, a few kinds, or all.

    A value that stands twice is drawn twice as often. Limits are often so small that a few short commands reach them.
    One more draw would give every seed another run. So the two delays come with the heartbeat's interval.
    """
    network = NetworkProfile(
        drop=rng.choice((0.0, 0.0, 0.01, 0.05, 0.15)),
        duplicate=rng.choice((0.0, 0.0, 0.02, 0.1)),
        max_delay=rng.choice((0.002, 0.005, 0.02, 0.06, 0.2)),
        slow=rng.choice((0.0, 0.0, 0.01, 0.03, 0.2)),
        slow_delay=rng.choice((0.1, 0.6, 1.5)),
        ordered=rng.random() < 0.4,
    )
    heartbeat_interval = rng.choice((0.1, 0.15, 0.25))
    settings = RaftSettings(
        election_timeout=0.5,
        heartbeat_interval=heartbeat_interval,
        commit_delay=0.0 if heartbeat_interval == 0.15 else 0.005,
        batch_delay=0.01 if heartbeat_interval == 0.25 else 0.0,
        lease_backoff=1.0,  # or most of a run would have no holders
        max_append_bytes=rng.choice((200, 1000, 256 * 1024)),
        max_append_entries=rng.choice((2, 8, 8192)),
        max_inflight_messages=rng.choice((1, 3, 64)),
        max_window_bytes=rng.choice((300, 2000, 1 << 20)),
        max_sync_bytes=rng.choice((150, 1000, 1 << 20)),
    )
    count = rng.choice((1, 2, 3, 5, len(fault_names)))
    return Profile(
        settings=settings,
        network=network,
        segment_bytes=rng.choice((4096, 8192, 16384)),
        sync_delay=rng.choice((0.001, 0.005, 0.03, 0.1)),
        apply_delay=rng.choice((0.0005, 0.01, 0.1)),
        clients=rng.choice((2, 4, 6, 8)),
        readers=rng.choice((0, 0, 2, 4)),
        keys=rng.choice((1, 3, 6)),
        largest_padding=rng.choice((0, 0, 400, 1500)),
        read_share=rng.choice((0.1, 0.3, 0.6)),
        think_time=rng.choice((0.001, 0.01, 0.05)),
        faults=sorted(rng.sample(fault_names, min(count, len(fault_names)))),
        events_per_fault=rng.choice((25.0, 50.0, 100.0, 200.0)),
        clock_skew=rng.choice((0.0, 0.0, 0.05, 0.2)),
    )
