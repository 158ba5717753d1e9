"""Clusters whose messages, disks, members and logs meet every accident, from a seed. test_random.py runs them."""

import copy
import random
from collections import deque
from collections.abc import Callable

import msgspec

from raftlog.exceptions import Overloaded
from raftlog.exceptions.proposals import ConfigurationChangeRefused, NotLeader
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.log import FetchEntries, UnstableEntries
from raftlog.raft.consensus.log_base import LogBase, SnapshotWanted, Transfer
from raftlog.raft.consensus.messages import RaftMessage, RequestVote, TimeoutNow
from raftlog.raft.consensus.progress import ProgressState
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.raft.consensus.state import HardState, Role
from tests.raft.consensus.cluster import ConsensusCluster, Disk, command
from tests.raft.consensus.invariants import last_agreement

# So small that a few short commands reach each limit.
SMALL = RaftSettings(
    max_append_bytes=120,
    max_append_entries=3,
    max_inflight_messages=3,
    max_inflight_bytes=400,
    max_uncommitted_bytes=2000,
    max_window_bytes=400,
    max_sync_bytes=150,
)
# How much of a snapshot is there: from 0 to PARTS, then RESTORED once the log begins after it.
PARTS = 3
RESTORED = 4


class Chaos(ConsensusCluster):
    """A cluster in which chance decides when a disk writes and a message arrives."""

    def __init__(self, *node_ids: str, seed: int) -> None:
        # Server -> what its disk has begun to write. end_write() makes the oldest of it durable.
        self.writing: dict[str, deque[UnstableEntries]] = {node_id: deque() for node_id in node_ids}
        self.chance = random.Random(seed)
        self.proposed = 0  # commands that a leader has taken
        self.next_read = 1  # the id of the next read
        # The highest commit index of all servers when a read was asked for. The read's index must not be lower.
        self.read_floor: dict[tuple[str, int], int] = {}
        self.confirmed_reads = 0
        # Each history has its own character: slow disks, many lost messages, many crashes, or much time between steps.
        self.pace = self.chance.choice([0.002, 0.005, 0.01])  # the longest time between two steps, in seconds
        self.disturbed_every = self.chance.choice([0.3, 1.0, 3.0])  # seconds between disturbances, on average
        self.loss = self.chance.choice([0.0, 0.0, 0.1, 0.3])  # the share of lost messages
        self.disorder = self.chance.choice([0.0, 0.3])  # the share of messages that overtake others
        self.steps = {  # with the weight of each in the random choice
            self.send: 30.0,
            self.move_wire: 30.0,
            self.save_some: 5.0,
            self.begin_write: self.chance.choice([1.0, 10.0, 10.0]),
            self.end_write: self.chance.choice([1.0, 10.0, 10.0]),
            self.propose_some: 4.0,
            self.read: 3.0,
            self.apply_some: 3.0,
        }
        super().__init__(*node_ids, settings=SMALL, seed=seed)

    def after(self, node_id: str) -> None:
        """Does nothing by itself: saving, syncing and sending are steps of their own."""
        raft = self.rafts[node_id]
        self.events[node_id] += raft.events
        raft.events = []
        self.count_reads(node_id)

    def count_reads(self, node_id: str) -> None:
        raft = self.rafts[node_id]
        reads, raft.finished_reads = raft.finished_reads, []
        for request_id, read_index in reads:
            floor = self.read_floor.pop((node_id, request_id))
            if read_index:
                self.confirmed_reads += 1
                assert read_index >= floor, f"a read at {read_index} misses entry {floor}, committed before it began"

    def any_node(self) -> str:
        return self.chance.choice(sorted(self.rafts))

    # Steps

    def step(self) -> None:
        self.now += self.pace * self.chance.random()
        for node_id, raft in self.rafts.items():
            if self.now >= min(raft.election_deadline, raft.quorum_deadline):
                self.do(node_id, lambda raft: raft.tick(self.now))
        if self.chance.random() < self.pace / 2 / self.disturbed_every:
            self.disturb()
        self.chance.choices(list(self.steps), list(self.steps.values()))[0]()

    def send(self) -> None:
        """One server sends some of its requests, and all of its answers."""
        node_id = self.any_node()
        if self.chance.random() < 0.7:
            self.save(node_id)
        raft = self.rafts[node_id]
        for peer in self.chance.sample(sorted(self.disks), self.chance.randint(1, len(self.disks))):
            if peer != node_id:
                self.post(self.next_messages(raft, peer, urgent=self.chance.random() < 0.1))
        self.post(raft.take_replies())
        self.after(node_id)

    def next_messages(self, raft: Raft, peer: str, urgent: bool = False) -> list[RaftMessage]:
        messages: list[RaftMessage] = []
        while (message := raft.next_message(peer, self.now, urgent=urgent)) is not None:
            if isinstance(message, FetchEntries):
                batch = self.disks[raft.node_id].read(message.first_index, message.last_index)
                message = raft.fetched(message, batch, self.now)
                assert message is not None
            messages.append(message)
        return messages

    def move_wire(self) -> None:
        for _ in range(self.chance.randint(1, 8)):
            if self.wire:
                self.move_one()

    def move_one(self) -> None:
        position = 0 if self.chance.random() > self.disorder else self.chance.randrange(len(self.wire))
        is_doubled = self.chance.random() < self.disorder / 3
        message = self.wire[position] if is_doubled else self.wire.pop(position)
        if self.chance.random() > self.loss:
            self.deliver(message)

    def save_some(self) -> None:
        self.save(self.any_node())

    def begin_write(self) -> None:
        node_id = self.any_node()
        work = self.rafts[node_id].take_unstable()
        if work is not None:
            self.writing[node_id].append(work)

    def end_write(self) -> None:
        node_id = self.any_node()
        if self.writing[node_id]:
            self.write_one(node_id)

    def write_one(self, node_id: str) -> None:
        work, disk = self.writing[node_id].popleft(), self.disks[node_id]
        disk.write(work)
        if (last_id := work.last_id) is not None:
            self.do(node_id, lambda raft: raft.stable_to(*last_id))

    def propose_some(self) -> None:
        node_id = self.any_node()
        payloads = [
            command(f"{self.proposed + i}" * self.chance.randint(1, 20)) for i in range(self.chance.randint(1, 4))
        ]
        try:
            self.do(node_id, lambda raft: raft.propose(payloads, self.proposed, self.now))
        except NotLeader, Overloaded:
            return
        self.proposed += len(payloads)

    def read(self) -> None:
        node_id = self.any_node()
        self.read_floor[node_id, self.next_read] = len(self.history.committed_terms)
        request_id = self.next_read
        self.next_read += 1
        self.do(node_id, lambda raft: raft.request_read(request_id, self.now))

    def apply_some(self) -> None:
        self.do(self.any_node(), lambda raft: raft.applied_to(min(raft.commit_index, raft.log.stable_index)))

    def disturb(self) -> None:
        self.chance.choice(self.disturbances())()

    def disturbances(self) -> list[Callable[[], None]]:
        return [
            self.part,
            self.part,
            self.cut_one_way,
            self.heal,
            self.crash_one,
            self.crash_all,
            self.blip,
            self.transfer,
        ]

    def part(self) -> None:
        ids = self.chance.sample(sorted(self.disks), len(self.disks))
        split = self.chance.randint(1, len(ids) - 1)
        self.partition(ids[:split], ids[split:])

    def cut_one_way(self) -> None:
        self.cut(*self.chance.sample(sorted(self.disks), 2))

    def crash_one(self, node_id: str = "") -> None:
        """Restart one server. It loses the entries that it has not synced."""
        node_id = node_id or self.any_node()
        self.writing[node_id].clear()
        self.read_floor = {key: floor for key, floor in self.read_floor.items() if key[0] != node_id}
        self.restart(node_id)

    def crash_all(self) -> None:
        for node_id in sorted(self.disks):
            self.crash_one(node_id)

    def blip(self) -> None:
        """A connection is lost and made again."""
        node_id, peer = self.any_node(), self.any_node()
        self.do(node_id, lambda raft: raft.peer_reset(peer))
        self.do(node_id, lambda raft: raft.suspect_leader(peer, self.now))
        other = self.any_node()
        self.do(other, lambda raft: raft.heard_from_leader(raft.leader_id, self.now))

    def transfer(self) -> None:
        for node_id, raft in self.rafts.items():
            if raft.role is Role.LEADER:
                others = [
                    peer
                    for peer in sorted(raft.configuration.all_voters - {node_id})
                    if raft.progress[peer].may_lead and raft.progress[peer].state is not ProgressState.SNAPSHOT
                ]
                if others:
                    to = self.chance.choice(others)
                    self.do(node_id, lambda raft, to=to: raft.transfer_leadership(to, self.now))
                return

    # Before and afterwards

    def form(self) -> None:
        """The cluster forms without faults, up to the first leader."""
        while not any(raft.commit_index for raft in self.rafts.values()):
            self.recover(rounds=1)

    def recover(self, rounds: int = 120) -> None:
        """The faults end, and all work gets done in order."""
        self.heal()
        for _ in range(rounds):
            self.now += 0.05
            for node_id in self.rafts:
                self.do(node_id, lambda raft: raft.tick(self.now))
                self.work_off(node_id)
            for _ in range(len(self.wire)):
                message = self.wire.pop(0)
                self.deliver(message)
                self.work_off(message.recipient)

    def work_off(self, node_id: str) -> None:
        self.save(node_id)
        while self.writing[node_id]:
            self.write_one(node_id)
        self.sync(node_id)
        raft = self.rafts[node_id]
        self.post(raft.take_replies())
        for peer in self.disks:
            if peer != node_id:
                self.post(self.next_messages(raft, peer))
        self.after(node_id)


class Moving(Chaos):
    """A cluster whose members change, too. Any of them may vote, learn, or leave."""

    def __init__(self, *node_ids: str, seed: int) -> None:
        super().__init__(*node_ids, seed=seed)
        self.changes = 0

    def disturbances(self) -> list[Callable[[], None]]:
        return [*super().disturbances(), *[self.change_members] * 8]

    def change_members(self) -> None:
        ids = self.chance.sample(sorted(self.disks), len(self.disks))
        split = self.chance.randint(1, len(ids))
        self.change_to(ids[:split], ids[split:])

    def change_to(self, voters: list[str], learners: list[str]) -> None:
        for node_id, raft in self.rafts.items():
            if raft.role is Role.LEADER:
                try:
                    self.do(node_id, lambda raft: self._change(raft, voters, learners))
                    self.changes += 1
                except ConfigurationChangeRefused, NotLeader:
                    pass

    def _change(self, raft: Raft, voters: list[str], learners: list[str]) -> None:
        servers = {each: Server(f"{each}:1", self.disks[each].incarnation) for each in (*voters, *learners)}
        target = Configuration(
            raft.configuration.cluster_id, servers, tuple(sorted(voters)), (), tuple(sorted(learners))
        )
        raft.change_configuration(target, raft.configuration_index, self.now)


class Damaged(Chaos):
    """Disks of a minority lose the end of the log, the newest terms and votes, or both."""

    def __init__(self, *node_ids: str, seed: int) -> None:
        # All hard states that a server has saved. Damage may bring an older one back.
        self.saved: dict[str, list[HardState]] = {node_id: [HardState()] for node_id in node_ids}
        self.repairs = 0  # damage_one() counts them
        super().__init__(*node_ids, seed=seed)
        self.disturbed_every = self.chance.choice([0.1, 0.2, 0.4])
        self.loss = self.chance.choice([0.0, 0.05, 0.2])

    def save(self, node_id: str) -> None:
        super().save(node_id)
        self.saved[node_id].append(self.disks[node_id].hard_state)

    def disturbances(self) -> list[Callable[[], None]]:
        ordinary = [self.part, self.part, self.heal, self.heal, self.cut_one_way, self.transfer, self.crash_one]
        return [*ordinary, *[self.damage_one] * 4]

    def damage_one(self) -> None:
        node_id = self.any_node()
        lost = {each for each, disk in self.disks.items() if disk.hard_state.recovery_id} | {node_id}
        if 2 * len(lost) >= len(self.disks) or not self.rafts[node_id].configuration.cluster_id:
            return
        self.repairs += 1
        disk, what = self.disks[node_id], self.chance.choice(["log", "hard state", "both"])
        log_term = disk.load_log().last_term
        if what != "hard state" and disk.last_index:
            disk.truncate_from(self.chance.randint(1, disk.last_index))
        if what != "log":
            older = self.chance.choice(self.saved[node_id])
            disk.hard_state = (
                older if older.current_term >= log_term else HardState(current_term=log_term, voted_for="")
            )
        disk.hard_state = msgspec.structs.replace(disk.hard_state, recovery_id=self.repairs)
        self.crash_one(node_id)


class GoneBack(Damaged):
    """Disks of a minority go back to an older copy, and their servers do not know it.

    Such a server takes part in no election until its leader has noticed, or until it has caught up in a newer term. An
    election that is quicker than the first heartbeat would be a second failure at the same time.
    """

    def __init__(self, *node_ids: str, seed: int) -> None:
        self.copies: dict[str, list[Disk]] = {}
        # Servers that do not know it: the term that their disk had, and term and index of its last entry.
        self.unaware: dict[str, tuple[int, int, int]] = {}
        super().__init__(*node_ids, seed=seed)
        self.went_back = 0

    def damage_one(self) -> None:
        node_id = self.any_node()
        disk = self.disks[node_id]
        copies = self.copies.setdefault(node_id, [])
        lost = {each for each, other in self.disks.items() if other.hard_state.recovery_id} | {node_id, *self.unaware}
        if not copies or self.chance.random() < 0.5:
            copies.append(copy.deepcopy(disk))
        elif 2 * len(lost) < len(self.disks) and self.rafts[node_id].configuration.cluster_id:
            if node_id not in self.unaware:
                self.unaware[node_id] = disk.hard_state.current_term, disk.load_log().last_term, disk.last_index
            self.disks[node_id] = copy.deepcopy(self.chance.choice(copies))
            self.went_back += 1
            self.crash_one(node_id)

    def deliver(self, message: RaftMessage) -> None:
        for node_id in list(self.unaware):
            term, *last_entry = self.unaware[node_id]
            disk = self.disks[node_id]
            has_caught_up = [disk.load_log().last_term, disk.last_index] >= last_entry
            if disk.hard_state.recovery_id or (has_caught_up and disk.hard_state.current_term > term):
                del self.unaware[node_id]
        if isinstance(message, RequestVote | TimeoutNow) and {message.sender, message.recipient} & self.unaware.keys():
            return
        super().deliver(message)


class Shrinking(Moving):
    """A cluster whose logs are compacted. Some servers lose their database, and pull a snapshot of another's."""

    def __init__(self, *node_ids: str, seed: int) -> None:
        # The snapshot that each server pulls, and how much of it is there.
        self.pulling: dict[str, tuple[LogBase, int]] = {}
        self.restored = 0
        super().__init__(*node_ids, seed=seed)
        self.steps |= {self.compact_some: 4.0, self.pull_some: 12.0, self.propose_some: 8.0, self.apply_some: 8.0}

    def apply_some(self) -> None:
        self.apply(self.any_node())

    def compact_some(self) -> None:
        node_id = self.any_node()
        # Chance decides how far to compact: anything up to the floor, most often all of it.
        floor = self.rafts[node_id].compaction_floor(self.now)
        self.compact(node_id, floor - self.chance.choice([0, 0, 1, 5]))

    def compact(self, node_id: str, index: int | None = None) -> int:
        if self.writing[node_id]:
            return 0  # one writer at a time (rule: one disk writer)
        return super().compact(node_id, index)

    def pull_some(self) -> None:
        self.pull(self.any_node())

    def pull(self, node_id: str) -> None:
        """Begin to pull the snapshot that a server needs, pull more of it, or restore it once the log's writer is
        idle."""
        raft = self.rafts[node_id]
        wanted = raft.wanted_snapshot
        snapshot, received = self.pulling.get(node_id, (None, 0))
        if received == RESTORED:
            if raft.log.stable_index >= snapshot.index:
                del self.pulling[node_id]
                raft.transfer = Transfer()
                self.disks[node_id].database = snapshot.index
                self.do(node_id, lambda raft: raft.applied_to(snapshot.index))
                self.restored += 1
        elif wanted is None or (
            snapshot is not None and snapshot.index < max(wanted.minimum_index, raft.last_applied + 1)
        ):
            self.pulling.pop(node_id, None)
            raft.transfer = Transfer()
        elif snapshot is None:
            self.begin_pull(node_id, wanted)
        elif received < PARTS:
            self.pulling[node_id] = snapshot, received + 1
            raft.transfer = Transfer(snapshot.index, received_bytes=received + 1, total_bytes=PARTS)
        elif raft.role is not Role.LEADER:
            self.pulling[node_id] = snapshot, RESTORED
            self.do(node_id, lambda raft: raft.restore_snapshot(snapshot, self.now))

    def begin_pull(self, node_id: str, wanted: SnapshotWanted) -> None:
        sources = [wanted.peer] if wanted.peer in self.rafts else []
        sources += self.chance.sample(sorted(self.rafts), len(self.rafts))
        for source in sources:
            other = self.rafts[source]
            if source != node_id and not other.lacks_database and other.last_applied >= wanted.minimum_index:
                self.pulling[node_id] = self.snapshot(source), 0
                return

    def lose_database(self) -> None:
        """A server restarts with an older copy of its database, or without one."""
        node_id = self.any_node()
        self.disks[node_id].database = self.chance.choice([0, self.disks[node_id].database // 2])
        self.crash_one(node_id)

    def crash_one(self, node_id: str = "") -> None:
        node_id = node_id or self.any_node()
        self.pulling.pop(node_id, None)
        super().crash_one(node_id)

    def disturbances(self) -> list[Callable[[], None]]:
        return [*super().disturbances(), self.lose_database, *[self.isolate, self.heal] * 6]

    def isolate(self) -> None:
        """One server is alone, so that the others continue and compact the entries that it will need."""
        one = self.any_node()
        self.partition([one], [other for other in sorted(self.disks) if other != one])

    def work_off(self, node_id: str) -> None:
        super().work_off(node_id)
        self.apply(node_id)
        self.pull(node_id)


def check_recovery(cluster: Chaos) -> None:
    committed_before = len(cluster.history.committed_terms)
    cluster.recover()
    leader = cluster.leader
    assert leader.commit_index == leader.log.last_index >= committed_before
    for node_id, raft in cluster.rafts.items():
        assert last_agreement(raft.log, leader.log) == raft.log.last_index == leader.log.last_index
        assert raft.commit_index == leader.commit_index, f"{node_id} does not know what is committed"
        held = leader.log.last_index - max(raft.log.base.index, leader.log.base.index)  # how many entries both hold
        disks = cluster.disks
        assert held == 0 or disks[node_id].payloads()[-held:] == disks[leader.node_id].payloads()[-held:]
    cluster.do(leader.node_id, lambda raft: raft.propose([command("last")], 0, cluster.now))
    cluster.recover()
    assert {raft.commit_index for raft in cluster.rafts.values()} == {leader.log.last_index}


def run_chaos(*node_ids: str, seed: int, steps: int) -> Chaos:
    """Every fourth history begins before the cluster is formed."""
    cluster = Chaos(*node_ids, seed=seed)
    if seed % 4:
        cluster.form()
    for _ in range(steps):
        cluster.step()
    return cluster
