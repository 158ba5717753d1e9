"""Strikes nodes, networks, disks and clients of a torture run, and heals them again.

Used by the main thread only: nodes die with the thread that started them.
"""

import math
import random
import sqlite3
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from demo_site.room.proxy import Pair
from raftlog.exceptions import RaftlogError
from raftlog.operations.membership.requests import TransferLeadership
from raftlog.operations.status.requests import GetStatus
from raftlog.snapshots.requests import CompactLog
from raftlog.testing.processes import NodeProcess, ProcessCluster, leader_of
from raftlog.utils import clock
from tests.torture import worker_faults
from tests.torture.clients import Clients
from tests.torture.disks import Disks
from tests.torture.machines import Machines
from tests.torture.network import Network
from tests.torture.schedule import ALL_HOST_FAULTS, BY_NAME, OUTAGE_FAULTS, SICK_PRIMARY_KINDS, Fault
from tests.torture.silent_connections import ForgetfulNetwork
from tests.torture.throttling import Throttling
lazy from tests.postgresql_server import PostgresqlServer
lazy from tests.torture.sick_primaries import SickPrimaries

# Faults that come and go: the shortest and longest seconds between two changes.
TURNING: Final = {
    "crash_loop": (0.2, 3.0),
    "stutter": (0.05, 0.7),
    "flapping": (0.05, 0.9),
    "flapping_leader": (0.05, 0.9),
    "far_behind": (0.5, 6.0),
}
# Faults of client processes, not of nodes.
CLIENT_FAULTS: Final = ("kill_client", "pause_client", "pause_holder")
# A fault whose name begins with one of these belongs to the family of that name.
FAMILY_PREFIXES: Final = (
    "pause",
    "worker",
    "clock_wrong",
    "disk_full",
    "disk_slow",
    "disk_stall",
    "fsync_fails",
    "silent",
)
# By how many seconds a clock may be wrong.
CLOCK_ERRORS: Final = (-3600.0, -600.0, 600.0, 3600.0, 10 * 365 * 86400.0)
# How long a node may continue with an fsync that fails, while the cluster takes writes. Seconds.
MUST_STOP_WITHIN: Final = 20.0
EXITS_WITHIN: Final = 5.0  # seconds from a failed start to the end of the process


@dataclass(eq=False)
class Strike:
    """A fault that has happened. Its times are those of raftlog.utils.clock."""

    kind: str
    victims: tuple[str, ...]
    started_at: float
    ends_at: float
    ended_at: float = 0.0
    pairs: frozenset[Pair] = field(default_factory=frozenset)
    # For a fault that comes and goes: the time of its next change, and whether it is absent now.
    switches_at: float = math.inf
    is_off: bool = False

    def __str__(self) -> str:
        return f"{self.kind} {','.join(self.victims)}".rstrip()


class Nemesis:
    """Causes faults, and ends them. Its own methods alone change its fields. The run reads them."""

    def __init__(
        self,
        cluster: ProcessCluster,
        network: Network,
        disks: Disks,
        machines: Machines,
        clients: Clients,
        seed: int,
        servers: Mapping[str, PostgresqlServer] = {},
        sick_primaries: SickPrimaries | None = None,
    ) -> None:
        self._rng = random.Random(f"nemesis/{seed}")
        self._cluster = cluster
        self._network = network
        self._disks = disks
        self._machines = machines
        self._clients = clients
        self._servers = servers
        self._sick_primaries = sick_primaries
        self._throttling = Throttling(cluster, servers, self._rng)
        self._names = list(cluster.nodes)
        self._minority = (len(self._names) - 1) // 2
        self.strikes: list[Strike] = []  # all of the run
        self.active: list[Strike] = []  # those of `strikes` that have not been healed
        self.found: list[str] = []  # a text for each mistake of a node or client, such as an end by itself
        self.restarts = 0  # of nodes, by this object
        # Family of faults -> the function that ends one.
        self._ends: dict[str, Callable[[str], object]] = {
            "pause_client": clients.resume,
            "pause": lambda name: cluster[name].resume(),
            "throttle_all": self._throttling.end,
            "kill": self._restart,
            "server_killed": lambda name: servers[name].start(),
            "server_paused": lambda name: servers[name].resume(),
            "worker": lambda name: worker_faults.end(cluster[name]),
            "older_disk": self._put_back,
            "clone": machines.end_clone,
            "apply_blocked": lambda name: self._blockers.pop(name).close(),
            "clock_wrong": lambda name: machines.set_clock(name, 0),
        }
        self._blockers: dict[str, sqlite3.Connection] = {}  # node -> a connection that has locked its database
        # Nodes that are down because they were killed or had to stop.
        self._down: set[str] = set()
        # Nodes that must stop by themselves, because their fsync fails.
        self._must_stop: set[str] = set()

    # Striking

    def strike(self, fault: Fault) -> Strike:
        rng = random.Random(fault.draw)
        victims = self._choose(fault, rng)
        now = clock.monotonic()
        strike = Strike(fault.kind, victims, now, now + fault.lasts)
        getattr(self, f"_start_{self._family(fault.kind)}")(strike, rng)
        if fault.kind in TURNING:
            strike.switches_at = now
        self.strikes.append(strike)
        self.active.append(strike)
        return strike

    def _family(self, kind: str) -> str:
        """The name of the group of faults that end in the same way."""
        if kind == "pause_holder":
            return "pause_client"
        if BY_NAME[kind] in SICK_PRIMARY_KINDS:
            return "sick_primary"
        if kind in CLIENT_FAULTS or kind in ("older_disk", "clone", "snapshot", "transfer", "throttle_all"):
            return kind
        if kind.startswith("server_"):
            return kind.removesuffix("_leader")
        if kind == "far_behind" or kind.startswith("apply_blocked"):
            return "apply_blocked"
        if kind == "crash_loop" or kind.startswith("kill"):
            return "kill"
        if kind == "stutter":
            return "pause"
        for family in FAMILY_PREFIXES:
            if kind.startswith(family):
                return family
        return "cut"

    def _choose(self, fault: Fault, rng: random.Random) -> tuple[str, ...]:
        names = self._whole_first(rng)
        kind = fault.kind
        if kind in CLIENT_FAULTS:
            return ()
        if kind == "isolate_holder":
            return (self._clients.find_holder()[1] or names[0],)
        if BY_NAME[kind].at_leader:
            leader = leader_of(self._cluster.statuses())
            return (leader or names[0],)
        # Only followers. For older_disk, an old leader may be the only one with its last entries.
        if kind in ("older_disk", "snapshot", "kill_follower") or kind.startswith("silent_follower"):
            leader = leader_of(self._cluster.statuses())
            return (next(name for name in names if name != leader),)
        if kind in ("kill_majority", "pause_majority"):
            return tuple(names[: self._minority + 1])
        if kind in ("kill_all", "no_majority", "outage_all", *ALL_HOST_FAULTS) or kind.startswith("silent_all"):
            return tuple(self._names)
        if kind in ("kill_minority", "split"):
            return tuple(names[: max(1, self._minority)])
        if kind == "one_way":
            return tuple(names[:2])
        if kind == "bridge":
            return tuple(names)
        return (names[0],)

    def _whole_first(self, rng: random.Random) -> list[str]:
        """All nodes in random order. Nodes without a fault come first."""
        ailing = {victim for strike in self.active for victim in strike.victims}
        names = rng.sample(self._names, len(self._names))
        return sorted(names, key=lambda name: name in ailing)

    def _start_kill(self, strike: Strike, rng: random.Random) -> None:
        self._down.update(strike.victims)
        self._cluster.kill(strike.victims)

    def _start_kill_client(self, strike: Strike, rng: random.Random) -> None:
        strike.victims = (self._clients.kill_one(rng),)

    def _start_pause_client(self, strike: Strike, rng: random.Random) -> None:
        holder = self._clients.find_holder()[0] if strike.kind == "pause_holder" else ""
        strike.victims = (self._clients.pause_one(rng, holder),)
        strike.started_at, strike.ends_at = (now := clock.monotonic()), now + strike.ends_at - strike.started_at

    def _start_pause(self, strike: Strike, rng: random.Random) -> None:
        for name in strike.victims:
            self._cluster[name].pause()

    def _start_throttle_all(self, strike: Strike, rng: random.Random) -> None:
        for name in strike.victims:
            self._throttling.start(name, strike.started_at)

    def _start_worker(self, strike: Strike, rng: random.Random) -> None:
        worker_faults.start(self._cluster[strike.victims[0]], strike.kind, during_call=rng.random() < 0.75)

    def _start_transfer(self, strike: Strike, rng: random.Random) -> None:
        with suppress(RaftlogError):  # another fault may have struck the leader
            self._cluster[strike.victims[0]].client().send(TransferLeadership(), timeout=1.0)

    def _start_server_killed(self, strike: Strike, rng: random.Random) -> None:
        self._servers[strike.victims[0]].kill()

    def _start_server_paused(self, strike: Strike, rng: random.Random) -> None:
        self._servers[strike.victims[0]].pause()

    def _start_sick_primary(self, strike: Strike, rng: random.Random) -> None:
        assert self._sick_primaries is not None
        strike.victims = self._sick_primaries.start(strike.kind, rng)
        strike.ends_at += clock.monotonic() - strike.started_at

    def _start_disk_full(self, strike: Strike, rng: random.Random) -> None:
        self._disks.fill(strike.victims[0], also_reserved=rng.random() < 0.5)

    def _start_disk_slow(self, strike: Strike, rng: random.Random) -> None:
        seconds = rng.choice((0.8, 1.5, 2.0) if strike.kind == "disk_slow_all" else (0.02, 0.1, 0.4, 1.5))
        for name in strike.victims:
            self._disks.slow(name, seconds)

    def _start_disk_stall(self, strike: Strike, rng: random.Random) -> None:
        self._disks.stall(strike.victims[0])

    def _start_fsync_fails(self, strike: Strike, rng: random.Random) -> None:
        if strike.victims[0] not in self._down:
            self._must_stop.add(strike.victims[0])
            self._disks.fail_sync(strike.victims[0])

    def _start_older_disk(self, strike: Strike, rng: random.Random) -> None:
        self._machines.copy(strike.victims[0])

    def _start_clone(self, strike: Strike, rng: random.Random) -> None:
        self._machines.copy(strike.victims[0])
        self._machines.start_clone(strike.victims[0])

    def _start_apply_blocked(self, strike: Strike, rng: random.Random) -> None:
        name = strike.victims[0]
        self._blockers[name] = sqlite3.connect(self._cluster[name].database, timeout=60, isolation_level=None)
        self._blockers[name].execute("BEGIN IMMEDIATE")

    def _start_snapshot(self, strike: Strike, rng: random.Random) -> None:
        """Without its database and the start of its log, a node needs a snapshot."""
        name = strike.victims[0]
        node = self._cluster[name]
        index = node.client().send(GetStatus()).last_applied
        node.client().send(CompactLog(index))
        self._cluster.wait_for(lambda found: (found[name] or {}).get("first_index", 0) > index, 60, "a compacted log")
        self._cluster.kill([name])
        for path in node.directory.glob(f"{node.database.name}*"):
            if "lock" not in path.name:
                path.unlink()
        self._restart(name)
        strike.started_at, strike.ends_at = (now := clock.monotonic()), now + strike.ends_at - strike.started_at

    def _start_clock_wrong(self, strike: Strike, rng: random.Random) -> None:
        self._machines.set_clock(strike.victims[0], rng.choice(CLOCK_ERRORS))

    def _start_silent(self, strike: Strike, rng: random.Random) -> None:
        assert isinstance(self._network, ForgetfulNetwork)
        requests, responses = not strike.kind.endswith("_responses"), not strike.kind.endswith("_requests")
        self._network.silence(strike.victims, requests=requests, responses=responses)

    def _start_cut(self, strike: Strike, rng: random.Random) -> None:
        strike.pairs = frozenset(self._pairs(strike.kind, strike.victims))
        self._cut(extra=strike.pairs)

    def _pairs(self, kind: str, victims: tuple[str, ...]) -> Iterable[Pair]:
        first = victims[0]
        others = [name for name in self._names if name not in victims]
        if kind in ("no_majority", "outage_all"):
            return [(a, b) for a in self._names for b in self._names if a != b]
        if kind == "one_way":
            return [(victims[0], victims[1])] if len(victims) > 1 else []
        if kind == "bridge":  # the first node reaches both halves, which cannot reach each other
            half = 1 + len(victims[1:]) // 2
            return _both_ways(victims[1:half], victims[half:])
        if kind in ("deaf", "deaf_leader"):
            return [(other, first) for other in others]
        if kind in ("mute", "mute_leader"):
            return [(first, other) for other in others]
        return _both_ways(victims, others)

    def _cut(self, extra: frozenset[Pair] = frozenset()) -> None:
        self._network.cut(extra.union(*(strike.pairs for strike in self.active if not strike.is_off)))

    # Healing

    def tick(self) -> None:
        """End faults whose time is over, and find nodes and clients that ended by themselves. Call it often."""
        now = clock.monotonic()
        self._find_dead_processes()
        self._throttling.tick(now)
        for strike in list(self.active):
            if strike.ends_at <= now:
                self._heal(strike)
            elif strike.switches_at <= now:
                self._switch(strike, now)
            elif self._sick_primaries is not None and self._family(strike.kind) == "sick_primary":
                self._sick_primaries.poll()

    def _switch(self, strike: Strike, now: float) -> None:
        """Turn an intermittent fault on or off."""
        name = strike.victims[0]
        shortest, longest = TURNING[strike.kind]
        strike.switches_at = now + self._rng.uniform(shortest, longest)
        strike.is_off = not strike.is_off
        if strike.kind == "crash_loop":
            self._cluster.kill([name])
            if not self._has(name, "kill", besides=strike):
                self._restart(name)
                self._down.add(name)
        elif strike.kind == "far_behind":
            self._blockers[name].execute("ROLLBACK")
            clock.sleep(0.11)  # SQLite's busy handler tries again at least this often
            self._blockers[name].execute("BEGIN IMMEDIATE")
        elif strike.kind != "stutter":
            self._cut()
        elif not strike.is_off:
            self._cluster[name].pause()
        elif not self._has(name, "pause", besides=strike):
            self._cluster[name].resume()

    def heal_all(self) -> None:
        """End all faults. await_stops() waits for nodes that must still stop."""
        for strike in list(self.active):
            self._heal(strike)

    def _heal(self, strike: Strike) -> None:
        self.active.remove(strike)
        strike.ended_at = clock.monotonic()
        family = self._family(strike.kind)
        if strike.kind in OUTAGE_FAULTS and isinstance(self._network, ForgetfulNetwork):
            self._network.silence(strike.victims)  # a proxy would deliver at once, unlike TCP after its backoff
        if family == "cut":
            self._cut()
            return
        if family == "sick_primary" and self._sick_primaries is not None:
            self._sick_primaries.end()
            return
        for name in strike.victims:
            if self._has(name, family):
                continue  # the node has another fault of this kind
            if family.startswith("disk"):
                self._disks.repair(name, family)
                if name in self._down and not self._has(name, "kill"):
                    self._restart(name)
            elif family in self._ends:
                self._ends[family](name)

    def _has(self, name: str, family: str, besides: Strike | None = None) -> bool:
        """Whether the node still has a fault of this family."""
        strikes = [strike for strike in self.active if strike is not besides and name in strike.victims]
        return any(self._family(strike.kind) == family for strike in strikes)

    def _put_back(self, name: str) -> None:
        self._clients.end_beside(name)
        self._machines.put_back(name)
        self._clients.start()

    def _restart(self, name: str) -> None:
        self._down.discard(name)
        node = self._cluster[name]
        if not node.is_running:
            self._disks.repair(name, "fsync_fails")
            self._must_stop.discard(name)
            self.restarts += 1
            node.start()

    def _find_dead_processes(self) -> None:
        for node in self._cluster:
            if node.is_running or node.node_id in self._down:
                continue
            code = node.process.returncode if node.process else None
            if self._could_not_start(node, "disk_full", "DiskFull"):
                if self._has(node.node_id, "disk_full"):
                    self._down.add(node.node_id)  # it is started again when there is room
                else:
                    self._restart(node.node_id)
                continue
            if self._could_not_start(node, "server_killed", "OperationalError"):
                if not self._has(node.node_id, "server_killed"):
                    self._restart(node.node_id)  # as its supervisor would
                continue
            if node.node_id not in self._must_stop:
                self.found.append(_ended_by_itself(node, code))
            elif code == 0:
                self.found.append(f"node {node.node_id} ended with exit code 0 though its fsync failed")
            self._restart(node.node_id)
        self.found.extend(self._clients.find_dead_processes())

    def _could_not_start(self, node: NodeProcess, family: str, error: str) -> bool:
        """A node refuses to start during some faults, and its exit may be seen only after the fault has ended."""
        was_struck = any(
            self._family(strike.kind) == family
            and node.node_id in strike.victims
            and (not strike.ended_at or clock.monotonic() < strike.ended_at + EXITS_WITHIN)
            for strike in self.strikes
        )
        return was_struck and f"is not running: {error}" in node.output(6)

    def await_stops(self, proceed: Callable[[], None], is_progress_since: Callable[[float], bool]) -> None:
        """A node whose fsync fails must stop at its next write. Wait for that, and start it again."""
        began = clock.monotonic()
        while self._must_stop and (clock.monotonic() - began < MUST_STOP_WITHIN):
            proceed()
        for name in sorted(self._must_stop):
            self._must_stop.discard(name)
            if is_progress_since(began):
                self.found.append(
                    f"node {name} still runs after {MUST_STOP_WITHIN:g} s in which its fsync failed and commands were "
                    f"applied; it printed last:\n{self._cluster[name].output(15)}"
                )
            self._disks.repair(name, "fsync_fails")


def _ended_by_itself(node: NodeProcess, code: int | None) -> str:
    return f"node {node.node_id} ended by itself with exit code {code}; it printed last:\n{node.output(25)}"


def _both_ways(some: Iterable[str], others: Iterable[str]) -> list[Pair]:
    others = list(others)
    return [pair for a in some for b in others for pair in ((a, b), (b, a))]
