"""Deterministic simulation of whole clusters, in virtual time, from one seed.

It runs the real core, the real ConsensusState, and the real storage code on a simulated disk. Events, a simulated
network and a key-value machine replace threads, sockets and the database. The same seed and options give the same run,
event by event.

    report = simulate(Options(seed=7))
    assert report.violation is None, report.violation

A run has two parts. While faults happen, the invariants of `safety.py`, `lease_checks.py` and `learner_checks.py` are
checked after every step. Then everything is healed. Within a time limit, there must be a leader, all nodes must catch
up, and all clients must get answers. Some runs then have a third part, in which the cluster must make progress with
slow disks (`slow_disks.py`), or recover soon after one long fault (`recovery_time.py`). At the end the history must be
linearizable.
"""

import hashlib
import heapq
import random
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from raftlog.raft.consensus import temporary_learners
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.state import Role
from tests.simulation import clones, lease_faults, members, repairing  # noqa: F401  they fill the registry
from tests.simulation.disk import UNLIMITED
from tests.simulation.faults import OPERATIONS, PlannedFault, names_of, plan_faults
from tests.simulation.learner_checks import LearnerChecks
from tests.simulation.learners import TemporaryNode, start_learners
from tests.simulation.lease_checks import LeaseChecks
from tests.simulation.mutation import patched
from tests.simulation.network import SimulatedNetwork
from tests.simulation.old_disks import is_kept_from
from tests.simulation.profile import (
    INFINITY,
    Profile,
    draw_application_faults,
    draw_features,
    draw_learners,
    draw_leases,
    draw_profile,
    draw_unequal_hosts,
)
from tests.simulation.recovery_time import check_recovery_time
from tests.simulation.safety import Safety, Violation
from tests.simulation.simulated_node import SimulatedNode
from tests.simulation.slow_disks import run_with_slow_disks
from tests.simulation.sql import faults as application_faults  # noqa: F401  it fills the registry
from tests.simulation.workload import make_workload

LIVENESS_BOUND: Final = 20.0  # virtual seconds after everything was healed
LEASE_SHARE: Final = 0.8  # of all seeds
SLOW_DISK_SHARE: Final = 0.2
OUTAGE_SHARE: Final = 0.25
TRACE_TAIL: Final = 40
MAX_STEPS_AT_ONCE: Final = 20_000


@dataclass(frozen=True, slots=True)
class Options:
    """The options of a run. Only they and the code decide its events. `without` drops planned faults by number."""

    seed: int
    nodes: int = 5
    events: int = 2000
    without: frozenset[int] = frozenset()
    workload: str = "kv"  # or "sql"
    leases: bool | None = None  # None: the seed decides
    fault: str = ""  # one of lease_faults.py, if a run with leases is to have no other
    learners: int | None = None  # the most temporary learners at once, with "kv". None: the seed decides
    slow_disks: bool | None = None  # whether slow_disks.py follows, with "kv". None: the seed decides
    outage: bool | None = None  # whether recovery_time.py follows otherwise. Likewise

    def command(self, mutation: str = "") -> str:
        """The command that replays the run."""
        parts = ["python -m tests.simulation", f"--seeds {self.seed}", f"--nodes {self.nodes}"]
        parts.append(f"--events {self.events}")
        if self.workload != "kv":
            parts.append(f"--workload {self.workload}")
        if self.leases is not None:
            parts.append("--leases" if self.leases else "--no-leases")
        if self.fault:
            parts.append(f"--fault {self.fault}")
        if self.learners is not None:
            parts.append(f"--learners {self.learners}")
        if self.slow_disks is not None:
            parts.append("--slow-disks" if self.slow_disks else "--no-slow-disks")
        if self.outage is not None:
            parts.append("--outage" if self.outage else "--no-outage")
        if self.without:
            parts.append(f"--without {','.join(map(str, sorted(self.without)))}")
        if mutation:
            parts.append(f"--mutation {mutation}")
        return " ".join(parts)


@dataclass(slots=True)
class Report:
    """The result of a run."""

    options: Options
    steps: int = 0
    virtual_seconds: float = 0.0
    trace_hash: str = ""
    violation: str = ""
    invariant: str = ""
    operations: int = 0
    unknown: int = 0
    entries: int = 0
    most_learners: int = 0  # temporary ones, in a committed configuration
    undecided: bool = False
    counters: Counter[str] = field(default_factory=Counter)
    faults: list[PlannedFault] = field(default_factory=list)
    trace: list[str] = field(default_factory=list)
    profile: str = ""
    counterexample_html: str = ""


class Simulation:
    """One run. See the module."""

    node_class: type[SimulatedNode] = SimulatedNode

    def __init__(self, options: Options, *, keep_trace: bool = False) -> None:
        self.options = options
        self.now = 0.0  # virtual seconds; only the loop of events moves it on
        self.step = 0  # the number of events so far
        self.is_ending = False  # True once the faults are over and all is healed
        seed = options.seed
        self.node_ids = [f"n{number}" for number in range(1, options.nodes + 1)]
        self.profile = self._draw_profile(options)
        self.has_snapshots = "snapshots" in self.profile.features or self.profile.learners > 0
        self.has_write_locks = options.workload == "sql"  # otherwise, reports of no claims would only use up events
        self.has_repair = "repair" in self.profile.features
        self.first_members = Configuration(
            "", {node_id: Server(f"sim://{node_id}") for node_id in self.node_ids}, tuple(self.node_ids)
        )
        self.safety = Safety()
        self.lease_checks = LeaseChecks(self)
        self.learner_checks = LearnerChecks(self)
        # The most seconds by which a majority's clocks have been ahead (clock_faults.py).
        self.log_time_error = 0.0
        # The earliest and the latest log time of proposals; empty before the first. Changes: check_log_time().
        self.log_times: list[int] = []
        self.counters: Counter[str] = Counter()
        # A heap of (virtual time, number, function, argument). The number keeps events of one time in order.
        self._events: list[tuple[float, int, Callable[[Any], None], Any]] = []
        self._event_number = 0
        self._moments = 0  # how many moment() has given.
        # The time and the step at which virtual time last advanced by a hundredth of a second.
        self._moved_at, self._moved_step = 0.0, 0
        self._hash = hashlib.blake2b(digest_size=16)
        self._tail: deque[str] = deque(maxlen=None if keep_trace else TRACE_TAIL)
        self.network = SimulatedNetwork(self.rng("network"), self.profile.network, self.schedule, self._deliver)
        self.workload = make_workload(options.workload, self)
        self.history = self.workload.history
        self.nodes = {node_id: self.node_class(self, node_id, self.rng(node_id)) for node_id in self.node_ids}
        self.nodes_in_order = list(self.nodes.values())
        # The two parts of nodes_in_order. A learner that was destroyed remains only in `nodes`.
        self.permanent_nodes = list(self.nodes_in_order)
        self.learners: list[TemporaryNode] = []
        self.clients = self.workload.clients()
        self._clients_at_work = len(self.clients)
        self.faults = [fault for fault in self._plan() if fault.number not in options.without]
        self.trace("seed", str(seed))

    def _draw_profile(self, options: Options) -> Profile:
        profile = draw_profile(self.rng("profile"), names_of(""))
        if options.workload == "kv":
            draw_features(self.rng("features"), profile)
        else:
            draw_application_faults(self.rng("features"), profile, is_targeted=self._targets_applications)
        if self.rng("has leases").random() < LEASE_SHARE if options.leases is None else options.leases:
            draw_leases(self.rng("leases"), profile, [options.fault] if options.fault else names_of("leases"))
            if options.workload == "kv" and not options.fault:
                draw_unequal_hosts(self.rng("unequal hosts"), profile, self.node_ids)
        if options.workload == "kv" and (options.learners or not options.fault):
            draw_learners(self.rng("learners"), profile, options.learners)
        return profile

    @property
    def _targets_applications(self) -> bool:
        """Whether the run's only fault is one of sql/faults.py."""
        return self.options.fault in names_of("applications")

    def _plan(self) -> list[PlannedFault]:
        """Faults, and what operators do besides."""
        profile, events = self.profile, self.options.events
        plan = plan_faults(self.rng("faults"), profile.faults, profile.events_per_fault, events)
        actions = [self.options.fault] if self._targets_applications else names_of(*profile.features)
        plan += plan_faults(self.rng("actions"), actions, profile.events_per_action, events, len(plan))
        rng = self.rng("lease faults")
        plan += plan_faults(rng, profile.lease_faults, profile.events_per_lease_fault, events, len(plan))
        rng = self.rng("clones")  # clones have their own random source and plan, so that old seeds give the same runs
        if self.options.workload == "kv" and rng.random() < 0.3:
            plan += plan_faults(rng, names_of("clones"), rng.choice((100.0, 400.0)), events, len(plan))
        rng = self.rng("learner faults")
        plan += plan_faults(rng, names_of("learners"), profile.events_per_learner_fault, events, len(plan))
        return sorted(plan, key=lambda fault: (fault.at, fault.number))

    def rng(self, purpose: str) -> random.Random:
        """A random source for one purpose. A further draw from it changes nothing for other purposes."""
        return random.Random(f"{self.options.seed} {purpose}")

    # Events

    def schedule(self, delay: float, function: Callable[[Any], None], argument: Any) -> None:
        """Call function(argument) in `delay` virtual seconds."""
        self._event_number += 1
        heapq.heappush(self._events, (self.now + delay, self._event_number, function, argument))

    def after(self, delay: float, function: Callable[[], object]) -> None:
        self.schedule(delay, _call, function)

    def _deliver(self, message: Any) -> None:
        if is_kept_from(self, message):
            return
        self.trace(type(message).__name__, message.sender, message.recipient, message.term)
        self.nodes[message.recipient].deliver(message)

    def _next(self) -> None:
        self.now, _, function, argument = heapq.heappop(self._events)
        self.network.now = self.now
        self.step += 1
        if self.now >= self._moved_at + 0.01:
            self._moved_at, self._moved_step = self.now, self.step
        elif self.step > self._moved_step + MAX_STEPS_AT_ONCE:
            raise Violation("time advances", f"{MAX_STEPS_AT_ONCE} events without 0.01 s: something is in a busy loop")
        function(argument)

    def moment(self) -> float:
        """A time for the history. Each one is later than the last, so that the history keeps the order of events."""
        self._moments += 1
        return self.now + self._moments * 1e-9

    def trace(self, kind: str, *parts: object) -> None:
        line = f"{self.step} {self.now:.6f} {kind} {' '.join(map(str, parts))}"
        self._hash.update(line.encode())
        self._tail.append(line)

    def count(self, what: str) -> None:
        self.counters[what] += 1

    # The cluster

    def leader(self) -> SimulatedNode | None:
        """The leader of the newest term, or None if no leader is up."""
        leaders = [node for node in self.nodes_in_order if node.is_up and node.raft.role is Role.LEADER]
        return max(leaders, key=lambda node: node.raft.current_term, default=None)

    def is_formed(self) -> bool:
        """Whether the cluster's first configuration is committed."""
        return bool(self.safety.committed)

    def add_node(self) -> SimulatedNode:
        """Add a new host with an empty disk. It waits until an operator adds it to the cluster."""
        node_id = f"n{len(self.permanent_nodes) + 1}"
        node = self.node_class(self, node_id, self.rng(node_id))
        self.permanent_nodes.append(node)
        self._connect(node)
        return node

    def add_learner(self) -> TemporaryNode:
        """Add a host with a new name, which joins by itself once it is started."""
        node_id = f"t{len(self.nodes) - len(self.permanent_nodes) + 1}"
        learner = TemporaryNode(self, node_id, self.rng(node_id))
        self.learners.append(learner)
        self._connect(learner)
        return learner

    def _connect(self, node: SimulatedNode) -> None:
        for peer in node.peers:
            self.nodes[peer].meet(node.node_id)
        self.nodes[node.node_id] = node
        self.node_ids.append(node.node_id)
        self.nodes_in_order.append(node)
        self.set_clocks(node, self.rng(f"start {node.node_id}"))

    def remove_learner(self, learner: TemporaryNode) -> None:
        self.learners.remove(learner)
        self.node_ids.remove(learner.node_id)
        self.nodes_in_order.remove(learner)

    def serving_nodes(self) -> list[SimulatedNode]:
        """The permanent members, and the temporary learners that have a copy, even if they have been removed."""
        learners = [learner for learner in self.learners if learner.machine.last_applied]
        return [*filter(self.is_member, self.permanent_nodes), *learners]

    def is_member(self, node: SimulatedNode) -> bool:
        """Whether the newest committed configuration has this permanent member, in its present incarnation."""
        if not self.is_formed():
            return not node.is_wiped
        server = self.safety.configuration.servers.get(node.node_id)
        return server is not None and server.incarnation == node.incarnation and not node.is_out

    def tolerates(self, configuration: Configuration, without: SimulatedNode | None = None) -> bool:
        """Whether, even `without` a node, a majority of each part of `configuration` still has what it had."""
        servers = configuration.servers
        for part in (configuration.voters, configuration.outgoing, configuration.goal_voters):
            lost = 0
            for node_id in part:
                node = self.nodes[node_id]
                is_whole = servers[node_id].incarnation == node.incarnation and not (
                    node.is_damaged or node.is_out or node.database_lost_at
                )
                lost += not is_whole or node is without
            if lost * 2 >= len(part) > 0:
                return False
        return True

    def node_ended(self, node: SimulatedNode, power: bool) -> None:
        """Start the node again after a while. Its peers notice the lost connections if its machine still runs."""
        self.count("power failures" if power else "kills")
        rng = node.rng
        if not power or rng.random() < 0.3:
            for peer in node.peers:
                self.after(rng.uniform(0.0, 0.01), partial(self.nodes[peer].connection_lost, node.node_id))
        if node.is_out and rng.random() < 0.7:
            return
        delay = 0.1 if self.is_ending else rng.choice((0.05, 0.5, 2.0)) * rng.uniform(0.5, 1.5)
        self.after(delay, lambda: self.restart(node))

    def restart(self, node: SimulatedNode) -> None:
        if node.is_up:
            return
        node.disk.fail_syncs = False
        if node.rng.random() < 0.1 and not self.is_ending:
            node.disk.crash_at_call(node.rng.randrange(1, 20))  # during the start, or soon after
        node.start()

    def client_finished(self) -> None:
        self._clients_at_work -= 1

    # A run

    def run(self) -> None:
        """Raises Violation."""
        with (
            patched(temporary_learners, "SILENT_AFTER", self.profile.silent_after),
            patched(temporary_learners, "REMOVED_AFTER", self.profile.removed_after),
        ):
            self.begin()
            self._run_with_faults()
            self.heal()
            self._converge()
            if (third_part := self._third_part()) is not None:
                third_part(self)
                self.heal()
                self._converge()
        self.workload.check_end()

    def _third_part(self) -> Callable[[Simulation], None] | None:
        if not self.options.outage and self._has_part("slow disks", self.options.slow_disks, SLOW_DISK_SHARE):
            return run_with_slow_disks
        return check_recovery_time if self._has_part("an outage", self.options.outage, OUTAGE_SHARE) else None

    def _has_part(self, name: str, option: bool | None, share: float) -> bool:
        if option is not None:
            return option
        is_cheap = self.options.workload == "kv" and self.profile.learners <= 4
        return is_cheap and self.rng(f"has {name}").random() < share

    def run_until(self, is_done: Callable[[], object], max_seconds: float) -> None:
        deadline = self.now + max_seconds
        while not is_done() and self.now <= deadline:
            self._next()

    def run_for(self, seconds: float) -> None:
        ends_at = self.now + seconds
        self.after(seconds, lambda: None)  # a single idle voter has no events of its own
        self.run_until(lambda: self.now >= ends_at, seconds)

    def _run_with_faults(self) -> None:
        faults, scale = deque(self.faults), self.profile.steps_per_event
        while self.step < self.options.events * scale:
            while faults and faults[0].at * scale <= self.step:
                self._inject(faults.popleft())
            self._next()

    def begin(self) -> None:
        rng = self.rng("start")
        for node in self.nodes_in_order:
            self.set_clocks(node, rng)
            self.after(rng.choice((0.0, 0.0, 0.3, 1.0)) * rng.random(), partial(self.restart, node))
        for client in self.clients:
            client.start()
        start_learners(self, self.rng("first learners"))

    def set_clocks(self, node: SimulatedNode, rng: random.Random) -> None:
        skew = self.profile.clock_skew
        node.clock.change(self.now, rate=rng.uniform(1 - skew, 1 + skew))
        node.wall_clock.set_wrong(rng.uniform(-2, 2))

    def _inject(self, fault: PlannedFault) -> None:
        rng = self.rng(f"fault {fault.number}")
        what = OPERATIONS[fault.name].function(self, rng)
        if what:
            self.count(f"fault: {fault.name}")
            self.trace("fault", fault.number, fault.name, what)

    def heal(self) -> None:
        """End every fault."""
        self.trace("heal")
        self.is_ending = True
        self.network.heal()
        self.network.is_healed = True
        for node in self.nodes_in_order:
            disk = node.disk
            disk.fail_syncs, disk.latency, disk.free_bytes = False, 0.0, UNLIMITED
            disk.stalled_for = lambda: 0.0
            disk.crash_at_call(0)
            disk.tear_next_write = False
            node.clock.change(self.now, rate=1.0)
            node.paused_until = min(node.paused_until, self.now)
            node.waits_no_more()
            if not (node.is_up or node.is_out):
                self.after(0.05, partial(self.restart, node))

    def _converge(self) -> None:
        healed_at = self.now
        # A node notices that it was paused only when it runs again, which heal() has just allowed.
        self.run_until(lambda: all(node.is_free for node in self.nodes_in_order if node.is_up), LIVENESS_BOUND)
        # The faults may have extended the wait for an election, and then that for a lost message.
        extensions = [node.raft.extension.at(node.local_now()) for node in self.nodes_in_order if node.is_up]
        bound = LIVENESS_BOUND + 2 * max(extensions, default=0.0)
        if self.profile.learners:
            bound += self.profile.removed_after * max(node.settings.election_timeout for node in self.permanent_nodes)
        deadline = healed_at + bound
        check_at = self.now
        while not (self.now >= check_at and self._is_settled()):
            if self.now >= check_at:
                check_at = self.now + 0.05
            if self.now > deadline:
                raise Violation("liveness", f"{bound:.0f} s after the last fault, {self._why_unsettled()}")
            self._next()

    def _is_settled(self) -> bool:
        leader = self.leader()
        if leader is None or self._clients_at_work:
            return False
        configuration, last_index = leader.raft.configuration, leader.raft.log.last_index
        if configuration.goal_voters or leader.raft.commit_index < leader.raft.configuration_index:
            return False  # the present change will end by itself
        if configuration.temporary_learners.keys() != {learner.node_id for learner in self.learners}:
            return False
        return all(self._has_caught_up(node, leader, last_index) for node in self.nodes_in_order)

    def _has_caught_up(self, node: SimulatedNode, leader: SimulatedNode, last_index: int) -> bool:
        if node.is_temporary or self.is_member(node):
            is_whole = node.is_up and not node.raft.recovery_id
            return is_whole and node.raft.last_applied == last_index and node.raft.leader_id == leader.node_id
        # Other nodes wait to become members, have stopped, or learn of their removal when they ask a member for a vote.
        return not node.is_up or node.raft.is_removed or not self._would_learn(node)

    def _would_learn(self, node: SimulatedNode) -> bool:
        raft = node.raft
        if raft.log.is_empty or raft.election_deadline == INFINITY:
            return False
        others = (self.nodes[peer] for peer in raft.configuration.all_voters - {node.node_id})
        return any(self.is_member(other) and other.is_up and other.knows(node.node_id) for other in others)

    def _why_unsettled(self) -> str:
        nodes = []
        for node in self.nodes_in_order:
            if not node.is_up:
                nodes.append(f"{node.node_id} down")
                continue
            raft = node.raft
            nodes.append(
                f"{node.node_id} {raft.role.value} of term {raft.current_term}, leader {raft.leader_id or 'none'}, "
                f"last {raft.log.last_index}, committed {raft.commit_index}, applied {raft.last_applied}"
            )
        if self.profile.learners:
            nodes.append(f"the configuration has the learners {sorted(self.safety.configuration.temporary_learners)}")
        return f"{self._clients_at_work} clients wait; {'; '.join(nodes)}"

    def report(self) -> Report:
        operations, unknown = self.workload.operations()
        return Report(
            options=self.options,
            steps=self.step,
            virtual_seconds=round(self.now, 3),
            trace_hash=self._hash.hexdigest(),
            operations=operations,
            unknown=unknown,
            entries=len(self.safety.committed),
            most_learners=self.safety.most_learners,
            undecided=bool(self.counters["histories undecided"]),
            counters=self.counters,
            faults=self.faults,
            trace=list(self._tail),
            profile=self.profile.describe(),
        )


def _call(function: Callable[[], object]) -> None:
    function()


def simulate(options: Options, *, keep_trace: bool = False) -> Report:
    """Run one seed. A violation, or any exception of the code under test, is in the report."""
    simulation = Simulation(options, keep_trace=keep_trace)
    violation = invariant = page = ""
    try:
        simulation.run()
    except Violation as error:
        violation, invariant, page = error.text, error.invariant, error.html
    except Exception as error:  # noqa: BLE001  whatever the code under test raises is a finding, reported with its seed
        violation, invariant = _describe(error), f"no exception ({type(error).__name__})"
    finally:
        simulation.workload.close()
    report = simulation.report()
    report.violation, report.invariant, report.counterexample_html = violation, invariant, page
    return report


def _describe(error: Exception) -> str:
    import traceback

    frames = traceback.extract_tb(error.__traceback__)[-4:]
    places = " < ".join(
        f"{frame.filename.rpartition('/')[2]}:{frame.lineno} {frame.name}" for frame in reversed(frames)
    )
    return f"{error} (at {places})"
