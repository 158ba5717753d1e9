"""The nemesis, with nodes that only note its faults: it heals them all, and reports processes that ended by
themselves."""

import itertools
import types

import pytest

from tests.torture import nemesis as module
from tests.torture.nemesis import Nemesis
from tests.torture.schedule import ALL_HOST_FAULTS, BY_NAME, COMMON, Fault, Schedule


class Node:
    """Stands for a NodeProcess. end() is its end by itself, with an exit code and its last words."""

    def __init__(self, node_id):
        self.node_id = node_id
        self.is_running = True
        self.is_paused = False
        self.starts = 0
        self.process = types.SimpleNamespace(returncode=0)
        self.said = ""

    def start(self):
        assert not self.is_running
        self.is_running, self.is_paused = True, False
        self.starts += 1

    def pause(self):
        self.is_paused = True

    def resume(self):
        self.is_paused = False

    def output(self, lines):
        return "\n".join(self.said.splitlines()[-lines:])

    def end(self, code, said=""):
        self.is_running, self.process.returncode, self.said = False, code, said


class FakeProcessCluster:
    """Stands for a ProcessCluster. Node a always leads."""

    def __init__(self, names):
        self.nodes = {name: Node(name) for name in names}

    def __iter__(self):
        return iter(self.nodes.values())

    def __getitem__(self, name):
        return self.nodes[name]

    def kill(self, names):
        for name in names:
            self.nodes[name].is_running = False

    def statuses(self):
        return {name: {"role": "leader" if name == "a" else "follower", "current_term": 1} for name in self.nodes}


class Recorder:
    """Replaces network, disks, machines and clients, and notes their present faults. Healing must leave none."""

    def __init__(self):
        self.pairs = frozenset()  # the links that are cut
        self.disks = {}  # (node, fault) -> its strength
        self.killed = 0  # clients; each is replaced at once, so that nothing heals this
        self.paused = set()  # clients
        self.machines = {}  # node -> the state of its copy, or (node, "clock") -> the error of its clock

    def cut(self, pairs):
        self.pairs = frozenset(pairs)

    def fill(self, name, *, also_reserved):
        self.disks[name, "disk_full"] = also_reserved

    def slow(self, name, seconds):
        self.disks[name, "disk_slow"] = seconds

    def stall(self, name):
        self.disks[name, "disk_stall"] = True

    def fail_sync(self, name):
        self.disks[name, "fsync_fails"] = True

    def repair(self, name, fault):
        self.disks.pop((name, fault), None)

    def copy(self, name):
        self.machines[name] = "copied"

    def start_clone(self, name):
        self.machines[name] = "runs twice"

    def put_back(self, name):
        del self.machines[name]

    end_clone = put_back

    def set_clock(self, name, seconds):
        self.machines[name, "clock"] = seconds
        if not seconds:
            del self.machines[name, "clock"]

    def end_beside(self, name):
        self.paused.add("c1")

    def start(self):
        self.paused.discard("c1")

    def kill_one(self, rng):
        self.killed += 1
        return f"c{self.killed}"

    def find_holder(self):
        return "c4", "d"

    def pause_one(self, rng, holder):
        self.paused.add(name := holder or "c9")
        return name

    def resume(self, name):
        self.paused.discard(name)

    def find_dead_processes(self):
        return []


@pytest.fixture
def now(monkeypatch):
    now = [100.0]
    monkeypatch.setattr(module.clock, "monotonic", lambda: now[0])
    return now


@pytest.fixture
def world(now):
    cluster, recorder = FakeProcessCluster("abcde"), Recorder()
    nemesis = Nemesis(cluster, network=recorder, disks=recorder, machines=recorder, clients=recorder, seed=1)
    return cluster, recorder, nemesis


def fault(kind, lasts):
    return Fault(kind, starts=0.0, lasts=lasts, draw=1)


def advance(nemesis, now, seconds):
    """Let time pass, and call tick() as often as a run does."""
    for _ in range(round(seconds / 0.05)):
        now[0] += 0.05
        nemesis.tick()


def is_whole(cluster, recorder):
    """Whether no fault is left."""
    nodes = list(cluster)
    harmed = recorder.pairs or recorder.disks or recorder.paused or recorder.machines
    return all(node.is_running and not node.is_paused for node in nodes) and not harmed


def test_every_schedule_ends_with_all_healed(world, now):
    cluster, recorder, nemesis = world
    for round in itertools.islice(Schedule(5, 5), 120):
        began = now[0]
        for fault in round.faults:
            advance(nemesis, now, began + fault.starts - now[0])
            nemesis.strike(fault)
        while nemesis.active:
            advance(nemesis, now, 0.1)
            for name in list(nemesis._must_stop):  # as a real node does whose fsync fails
                if cluster[name].is_running:
                    cluster[name].end(2)
        advance(nemesis, now, 0.1)
        assert is_whole(cluster, recorder), round
    assert nemesis.found == []
    assert {strike.kind for strike in nemesis.strikes} == set(COMMON)


@pytest.mark.parametrize("kind", sorted(COMMON))
def test_every_fault_does_something_and_healing_ends_it(world, now, kind):
    cluster, recorder, nemesis = world
    strike = nemesis.strike(fault(kind, 5.0))
    assert not is_whole(cluster, recorder) or recorder.killed
    if BY_NAME[kind].at_leader:
        assert strike.victims[0] == "a"
    if kind.startswith("fsync"):
        cluster[strike.victims[0]].end(2)
    nemesis.tick()
    nemesis.heal_all()
    assert is_whole(cluster, recorder)


@pytest.mark.parametrize(("kind", "victim"), [("pause_holder", "c4"), ("isolate_holder", "d")])
def test_a_fault_strikes_the_holder_of_the_write_lock(world, kind, victim):
    _, _, nemesis = world
    assert nemesis.strike(fault(kind, 5.0)).victims == (victim,)


def test_a_node_that_ends_by_itself_is_told_and_started_again(world, now):
    cluster, _, nemesis = world
    cluster["c"].end(1, "Traceback …")
    nemesis.tick()
    assert nemesis.found == ["node c ended by itself with exit code 1; it printed last:\nTraceback …"]
    assert cluster["c"].is_running


def test_a_node_whose_fsync_fails_must_stop_and_not_with_exit_code_0(world, now):
    cluster, recorder, nemesis = world
    name = nemesis.strike(fault("fsync_fails_leader", 1.0)).victims[0]
    cluster[name].end(0)
    nemesis.tick()
    assert nemesis.found == ["node a ended with exit code 0 though its fsync failed"]
    assert is_whole(cluster, recorder)
    nemesis.strike(fault("fsync_fails_leader", 1.0))
    nemesis.heal_all()

    def proceed():
        now[0] += 1.0

    nemesis.await_stops(proceed, lambda since: True)
    assert "node a still runs after 20 s in which its fsync failed" in nemesis.found[1]
    assert recorder.disks == {}


def test_a_node_that_cannot_start_on_a_full_disk_is_started_when_there_is_room(world, now):
    cluster, recorder, nemesis = world
    nemesis.strike(fault("disk_full_leader", 5.0))
    cluster["a"].end(1, "CommandError: a is not running: DiskFull: no room\n  Fix the cause\n  on a:\n    raft run")
    advance(nemesis, now, 1.0)
    assert not cluster["a"].is_running
    nemesis.heal_all()
    assert is_whole(cluster, recorder)
    assert nemesis.found == []


def test_a_pause_outlasts_a_stutter_of_the_same_node(world, now):
    cluster, _, nemesis = world
    nemesis.strike(fault("pause_leader", 9.0))
    stutter = nemesis.strike(fault("stutter", 5.0))
    stutter.victims = ("a",)
    for _ in range(8 * 20):
        advance(nemesis, now, 0.05)
        assert cluster["a"].is_paused
    advance(nemesis, now, 2.0)
    assert not cluster["a"].is_paused


@pytest.mark.parametrize("kind", ALL_HOST_FAULTS)
def test_a_fault_of_all_hosts_reaches_each_and_is_healed(world, now, monkeypatch, kind):
    monkeypatch.setattr("tests.torture.throttling.signal_workers", lambda node, number: None)
    cluster, recorder, nemesis = world
    nemesis.strike(fault(kind, 5.0))
    nemesis.tick()
    assert all(node.is_paused or recorder.disks[node.node_id, "disk_slow"] >= 0.8 for node in cluster)
    advance(nemesis, now, 6.0)
    assert is_whole(cluster, recorder)


def test_the_faults_of_all_hosts_come_alone_and_in_turn():
    rounds = list(itertools.islice(Schedule(1, 3, COMMON + ALL_HOST_FAULTS), 24))
    assert tuple(fault.kind for round in rounds[::6] for fault in round.faults) == 2 * ALL_HOST_FAULTS
