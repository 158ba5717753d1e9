"""Which faults come when: drawn from a seed before anything starts, so that a seed is a schedule.

The schedule draws a number for each victim. The node behind that number is chosen when the fault happens. Healthy nodes
come first, and "the leader" is the leader of that moment. Real processes make every run different all the same.
"""

import itertools
import math
import random
from collections import deque
from dataclasses import dataclass
from functools import partial
from typing import Final


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of fault. `cost` is the number of nodes that it takes from the cluster.

    -1 stands for a minority, and -2 for more than that, or for a fault that must be alone.
    """

    name: str
    cost: int
    title: str
    at_leader: bool = False
    shortest: float = 0.3  # seconds
    longest: float = 6.0  # seconds
    quiet_period: float = 0.0  # the least number of seconds without faults that follow it


KINDS: Final = (
    Kind("kill", 1, "SIGKILL of a node, then a restart"),
    Kind("kill_leader", 1, "SIGKILL of the leader, then a restart", at_leader=True),
    Kind("kill_minority", -1, "SIGKILL of a minority at once"),
    Kind("kill_majority", -2, "SIGKILL of a majority at once", longest=4.0),
    Kind("kill_all", -2, "SIGKILL of all nodes at once", longest=1.0),
    Kind("crash_loop", 1, "SIGKILL of a node, again and again while it starts"),
    Kind("pause", 1, "SIGSTOP of a node, then SIGCONT"),
    Kind("pause_leader", 1, "SIGSTOP of the leader, then SIGCONT", at_leader=True),
    Kind("pause_majority", -2, "SIGSTOP of a majority", longest=4.0),
    Kind("stutter", 1, "SIGSTOP and SIGCONT of a node, several times a second"),
    Kind("isolate", 1, "a node cut off from all others"),
    Kind("isolate_leader", 1, "the leader cut off from all others", at_leader=True),
    Kind("split", -1, "a minority cut off from the rest, together"),
    Kind("no_majority", -2, "every node cut off from every other", longest=4.0),
    Kind("deaf", 1, "a node that sends and does not hear"),
    Kind("mute_leader", 1, "a leader that hears and cannot send", at_leader=True),
    Kind("bridge", -1, "two halves that meet in one node only"),
    Kind("flapping", 1, "a node cut off and back, several times a second"),
    Kind("flapping_leader", 1, "the leader cut off and back, several times a second", at_leader=True),
    Kind("one_way", 0, "one direction between two nodes cut"),
    Kind("disk_full", 1, "a full disk"),
    Kind("disk_full_leader", 1, "a full disk under the leader", at_leader=True),
    Kind("disk_slow", 0, "a slow disk"),
    Kind("disk_slow_leader", 0, "a slow disk under the leader", at_leader=True),
    Kind("disk_stall", 1, "a disk that hangs"),
    Kind("disk_stall_leader", 1, "a disk that hangs under the leader", at_leader=True),
    Kind("fsync_fails", 1, "an fsync that fails: the node must stop"),
    Kind("fsync_fails_leader", 1, "an fsync of the leader that fails: it must stop", at_leader=True),
    Kind("older_disk", -2, "a machine that is set back to a copy of some seconds ago", longest=8.0),
    Kind("clone", -2, "a machine that was copied, and the copy runs, too"),
    Kind("clock_wrong", 1, "a wall clock that is wrong by minutes, an hour or ten years"),
    Kind("clock_wrong_leader", 1, "the leader's wall clock that is wrong", at_leader=True),
    Kind("kill_client", 0, "SIGKILL of a client process"),
    Kind("pause_client", 0, "SIGSTOP of a client process, then SIGCONT"),
    Kind("pause_holder", 0, "SIGSTOP of the client that holds the write lock, then SIGCONT", longest=8.0),
    Kind("isolate_holder", 1, "the node of the client that holds the write lock cut off from all others"),
)
# These strike all hosts at once, with --all-hosts or --faults. The cluster must keep committing meanwhile.
ALL_HOST_KINDS: Final = (
    Kind("disk_slow_all", -2, "syncs of 0.8 to 2 s on all hosts", shortest=30.0, longest=40.0),
    Kind("throttle_all", -2, "SIGSTOP and SIGCONT of all hosts, as under a CPU limit", shortest=30.0, longest=40.0),
)
ALL_HOST_FAULTS: Final = tuple(kind.name for kind in ALL_HOST_KINDS)
ALL_HOST_SPACING: Final = 6  # rounds from one of them to the next
# Only the workload `orm` has these, with --faults. Every host must write so many seconds after it could connect again.
WRITES_WITHIN: Final = 15.0
# Nobody heals a silence. It lasts until the nodes have replaced the connections, for which they have so many seconds.
REPLACED_WITHIN: Final = 10.0
_silence: Final = partial(
    Kind, shortest=REPLACED_WITHIN, longest=REPLACED_WITHIN, quiet_period=WRITES_WITHIN - REPLACED_WITHIN
)
_outage: Final = partial(Kind, shortest=64.0, longest=70.0, quiet_period=WRITES_WITHIN)
SILENCE_KINDS: Final = (
    _silence("silent_follower", -2, "a follower's open connections fall silent"),
    _silence("silent_follower_requests", -2, "a follower's open connections carry no requests"),
    _silence("silent_follower_responses", -2, "a follower's open connections carry no responses"),
    _silence("silent_leader", -2, "the leader's open connections fall silent", at_leader=True),
    _silence("silent_leader_requests", -2, "the leader's open connections carry no requests", at_leader=True),
    _silence("silent_leader_responses", -2, "the leader's open connections carry no responses", at_leader=True),
    _silence("silent_all", -2, "all open connections fall silent"),
    _silence("silent_all_requests", -2, "all open connections carry no requests"),
    _silence("silent_all_responses", -2, "all open connections carry no responses"),
)
OUTAGE_KINDS: Final = (
    _outage("outage_leader", -2, "the leader cut off for over a minute", at_leader=True),
    _outage("outage_all", -2, "every node cut off from every other for over a minute"),
)
SILENCE_FAULTS: Final = tuple(kind.name for kind in SILENCE_KINDS)
OUTAGE_FAULTS: Final = tuple(kind.name for kind in OUTAGE_KINDS)
CONNECTION_FAULTS: Final = SILENCE_FAULTS + OUTAGE_FAULTS
# Only the workload `sick-host` has these.
SICK_HOST_KINDS: Final = (
    Kind("apply_blocked", 1, "another program keeps a node from applying the log"),
    Kind("apply_blocked_leader", 1, "another program keeps the leader from applying the log", at_leader=True),
    Kind("far_behind", 1, "a node that gets to apply one batch every few seconds"),
    Kind("snapshot", 1, "a node that has lost its database, and fetches a snapshot slowly"),
    Kind("mute", 1, "a node that hears and cannot send"),
    Kind("deaf_leader", 1, "a leader that sends and does not hear", at_leader=True),
)
# Only the workloads `fresh-reads` and `learners` use these.
LEASE_KINDS: Final = (
    Kind("kill_follower", 1, "SIGKILL of a follower, then a restart"),
    Kind("transfer", 0, "the leader asked to hand over", at_leader=True),
)
# Only the workloads `scheduled` and `mixed` have these.
WORKER_KINDS: Final = (
    Kind("worker_killed", 0, "SIGKILL of the leader's command worker, mostly during a call", at_leader=True),
    Kind("worker_frozen", 0, "SIGSTOP of the leader's command worker, then SIGCONT", at_leader=True, longest=8.0),
)
WORKER_FAULTS: Final = tuple(kind.name for kind in WORKER_KINDS)
# Only `--engine postgresql` has these.
SERVER_KINDS: Final = (
    Kind("server_killed", 1, "SIGKILL of a host's PostgreSQL server, then a restart"),
    Kind("server_killed_leader", 1, "SIGKILL of the leader's PostgreSQL server, then a restart", at_leader=True),
    Kind("server_paused", 1, "SIGSTOP of a host's PostgreSQL server, then SIGCONT"),
    Kind("server_paused_leader", 1, "SIGSTOP of the leader's PostgreSQL server, then SIGCONT", at_leader=True),
)
# It has these too. Each comes alone, and lasts as long as it may.
SICK_PRIMARY_KINDS: Final = (
    Kind("primary_unreachable", -2, "the primary's server refuses the other hosts", longest=20.0),
    Kind("primary_disk_full", -2, "the disk with the primary's tables is full", longest=20.0),
    Kind("primary_no_connections", -2, "another program has all connections of the primary", longest=20.0),
    Kind("primary_no_prepared", -2, "another program has all prepared transactions of the primary", longest=20.0),
    Kind("all_servers_sick", -2, "all servers have one of those four faults", longest=60.0),
    Kind("every_primary_sick", -2, "whichever server is the primary has no prepared transactions left", longest=60.0),
)
# Seconds between two of them. Sooner than that, raftlog would take them for one fault that follows the primary.
SICK_PRIMARY_SPACING: Final = 90.0
BY_NAME: Final = {
    kind.name: kind
    for kind in (
        *KINDS,
        *ALL_HOST_KINDS,
        *SILENCE_KINDS,
        *OUTAGE_KINDS,
        *SICK_HOST_KINDS,
        *LEASE_KINDS,
        *WORKER_KINDS,
        *SERVER_KINDS,
        *SICK_PRIMARY_KINDS,
    )
}
COMMON: Final = tuple(kind.name for kind in KINDS)


@dataclass(frozen=True, slots=True)
class Fault:
    """A planned fault. `starts` counts from the beginning of the round, in seconds. `draw` decides the victims."""

    kind: str
    starts: float
    lasts: float
    draw: int


@dataclass(frozen=True, slots=True)
class Round:
    """Faults that may overlap. After their end the cluster recovers, and has `quiet_period` seconds without faults."""

    number: int
    faults: tuple[Fault, ...]
    quiet_period: float


class Schedule:
    """An endless iterator of rounds. Every kind of fault comes once before any comes a second time.

    The sick primaries and the faults of all hosts take their own turns, between the others.
    """

    def __init__(self, seed: int, nodes: int, kinds: tuple[str, ...] = COMMON, lasts: float = 0.0) -> None:
        """With `lasts`, every fault lasts so many seconds."""
        self._lasts = lasts
        self._rng = random.Random(f"torture/{seed}/{nodes}")
        self._minority = (nodes - 1) // 2
        sick_primaries = [name for name in kinds if BY_NAME[name] in SICK_PRIMARY_KINDS]
        self._on_all_hosts = deque(name for name in kinds if name in ALL_HOST_FAULTS)
        self._kinds = tuple(name for name in kinds if name not in (*sick_primaries, *ALL_HOST_FAULTS))
        self._sick_primaries = itertools.cycle(sick_primaries)
        # The least number of seconds that must pass before the next of those.
        self._sick_primary_in = math.inf if not sick_primaries else SICK_PRIMARY_SPACING if self._kinds else 0.0
        # The kinds that have not come since the last shuffle.
        self._deck: list[str] = []
        self._number = 0  # of the newest round

    def __iter__(self) -> Schedule:
        return self

    def __next__(self) -> Round:
        self._number += 1
        if self._sick_primary_in <= 0 or not (self._kinds or self._on_all_hosts):
            return self._round_of_sick_primary()
        if self._on_all_hosts and (self._number % ALL_HOST_SPACING == 1 or not self._kinds):
            round = self._round_on_all_hosts()
        else:
            round = self._usual_round()
        self._sick_primary_in -= max(fault.starts + fault.lasts for fault in round.faults) + round.quiet_period
        return round

    def _round_of_sick_primary(self) -> Round:
        kind = BY_NAME[next(self._sick_primaries)]
        fault = Fault(kind.name, max(0.0, self._sick_primary_in), kind.longest, self._rng.randrange(1 << 30))
        self._sick_primary_in = SICK_PRIMARY_SPACING
        return Round(self._number, (fault,), 0.0)

    def _round_on_all_hosts(self) -> Round:
        fault = self._fault(self._on_all_hosts[0])
        self._on_all_hosts.rotate(-1)
        return Round(self._number, (fault,), self._rng.uniform(0.5, 2.5))

    def _usual_round(self) -> Round:
        rng = self._rng
        faults = [self._fault(self._next_kind())]
        left = self._minority - self._cost(faults[0].kind)
        for _ in range(rng.choice((0, 0, 1, 1, 2))):
            kind = rng.choice(self._kinds)
            if self._cost(kind) <= left:
                left -= self._cost(kind)
                faults.append(self._fault(kind))
        quiet_period = rng.uniform(0.5, 2.5) + BY_NAME[faults[0].kind].quiet_period
        return Round(self._number, tuple(sorted(faults, key=lambda fault: fault.starts)), quiet_period)

    def _next_kind(self) -> str:
        if not self._deck:
            self._deck = list(self._kinds)
            self._rng.shuffle(self._deck)
        return self._deck.pop()

    def _fault(self, name: str) -> Fault:
        lasts = self._lasts or self._rng.uniform(BY_NAME[name].shortest, BY_NAME[name].longest)
        return Fault(name, self._rng.uniform(0.0, 1.5), lasts, self._rng.randrange(1 << 30))

    def _cost(self, name: str) -> int:
        """The number of nodes that a fault may take from the cluster. It may be more than a minority."""
        cost = BY_NAME[name].cost
        return {-1: self._minority, -2: self._minority + 1}.get(cost, cost)
