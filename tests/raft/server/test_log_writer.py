"""Full and stalled disks under nodes with real threads, in one process."""

import random
import threading
from unittest.mock import Mock

import pytest

from raftlog.exceptions.storage import DiskFull, LogCompacted, StorageFailed
from raftlog.node.status import node_status
from raftlog.raft.consensus import roles
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import CLIENT_KINDS, TRANSACTION, EntryBatch, Run, client_payload
from raftlog.raft.consensus.extension import MAX_EXTENSION, Cause
from raftlog.raft.consensus.log import RaftLog, UnstableEntries
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.messages import AppendEntriesResponse
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.server_state import Candidacy
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.raft.consensus.state import HardState, Role
from raftlog.raft.coordinator.messages import WriteLockClaim
from raftlog.raft.server import snapshots
from raftlog.raft.server.apply import StateMachineThread
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.log_sync import log_sync_main
from raftlog.raft.server.ports import APPLIED, NOT_PROPOSED, MaintenanceHooks
from raftlog.utils import clock
from tests.raft.log.memory import MemoryHardState, MemoryLog
from tests.raft.server.cluster import ELECTION_TIMEOUT, ServerCluster
from tests.raft.server.scripted import ScriptedMonitor


class Disk(MemoryLog):
    """A disk that is full or hangs on command."""

    def __init__(self):
        super().__init__()
        self.full = False
        self.synced_by = set()
        self.answers = threading.Event()
        self.answers.set()

    def append(self, batch):
        if self.full:
            raise DiskFull("no room")
        super().append(batch)

    def sync(self):
        self.synced_by.add(threading.current_thread().name)
        assert self.answers.wait(60)
        super().sync()


@pytest.fixture
def cluster():
    with ServerCluster(3, log_store=Disk) as cluster:
        leader = cluster.leader()
        cluster.propose(leader, cluster.payloads(3))
        yield cluster
        for store in cluster.log_stores.values():
            store.answers.set()


def problems(cluster, node_id):
    return " ".join(map(str, node_status(cluster.servers[node_id]).problems))


def test_a_leader_whose_disk_is_full_hands_over_and_follows_once_there_is_room(cluster):
    leader = cluster.leader()
    others = [node_id for node_id in cluster.ids if node_id != leader]
    cluster.log_stores[leader].full = True
    began = clock.monotonic()
    outcomes = cluster.propose(others[0], cluster.payloads(3), timeout=30.0)
    assert {outcome.status for outcome in outcomes} == {APPLIED}, "no caller fails"
    cluster.wait(lambda: leader not in cluster.leaders(), "leadership is handed over")
    print(f"full disk: writes continued and another leads after {(clock.monotonic() - began) * 1000:.0f} ms")
    new_leader = cluster.leader(among=others)
    assert {o.status for o in cluster.propose(new_leader, cluster.payloads(5), timeout=30.0)} == {APPLIED}
    assert "the disk is full" in problems(cluster, leader)
    stable = cluster.raft(leader).log.stable_index
    cluster.log_stores[leader].full = False
    last = cluster.raft(new_leader).last_applied
    cluster.wait(lambda: cluster.raft(leader).last_applied >= last, "it takes entries again by itself")
    cluster.wait(lambda: not problems(cluster, leader), "and says that all is well")
    assert cluster.raft(leader).log.stable_index > stable
    assert not cluster.raft(leader).ineligible
    payloads = [[p for p in cluster.machines[n].applied if p[0] in CLIENT_KINDS] for n in (leader, new_leader)]
    assert payloads[0] == payloads[1]


def test_a_leader_whose_database_is_unavailable_hands_over_and_stays_ineligible_until_it_is_back(cluster):
    leader = cluster.leader()
    state = cluster.servers[leader].state
    state.prefer_other_leader("database_unavailable", "its database is down")
    cluster.wait(lambda: leader not in cluster.leaders(), "leadership is handed over")
    cluster.propose(leader, cluster.payloads(1), timeout=30.0)
    state.prefer_other_leader("busy", "")
    assert cluster.raft(leader).ineligible == "its database is down"
    state.prefer_other_leader("database_unavailable", "")
    assert not cluster.raft(leader).ineligible


def test_followers_with_full_disks_continue_voting_and_come_back(cluster):
    """No entry can be committed meanwhile. The leader stays, because no other server is better."""
    leader = cluster.leader()
    others = [node_id for node_id in cluster.ids if node_id != leader]
    for node_id in others:
        cluster.log_stores[node_id].full = True
    answered = []
    cluster.servers[leader].propose(cluster.payloads(), 60.0, answered.extend)
    cluster.wait(lambda: all(cluster.raft(n).ineligible for n in others), "both notice")
    assert not answered
    cluster.wait(lambda: cluster.servers[leader].best_successor() == "", "nobody is asked to lead")
    assert cluster.leaders() == [leader]
    for node_id in others:
        cluster.log_stores[node_id].full = False
    cluster.wait(lambda: bool(answered), "the write is committed")
    assert answered[0].status == APPLIED


def test_a_single_voter_with_a_full_disk_says_so_to_its_callers():
    with ServerCluster(1, log_store=Disk) as cluster:
        cluster.leader()
        cluster.log_stores["a"].full = True
        cluster.servers["a"].propose(cluster.payloads(), 60.0, lambda outcomes: None)
        cluster.wait(lambda: cluster.raft("a").ineligible, "the disk is noticed to be full")
        [outcome] = cluster.propose("a", cluster.payloads(), timeout=0.3)
        assert outcome.status == NOT_PROPOSED
        assert b"a is the leader but accepts no proposals: its disk is full" in outcome.result
        assert cluster.leaders() == ["a"]
        cluster.log_stores["a"].full = False
        cluster.wait(lambda: not cluster.raft("a").ineligible, "there is room again")
        [outcome] = cluster.propose("a", cluster.payloads())
        assert outcome.status == APPLIED


def test_a_leader_whose_disk_stalls_hands_over_and_continues_as_a_follower(cluster):
    leader = cluster.leader()
    others = [node_id for node_id in cluster.ids if node_id != leader]
    cluster.log_stores[leader].answers.clear()
    began = clock.monotonic()
    outcomes = cluster.propose(others[0], cluster.payloads(3), timeout=30.0)
    assert {outcome.status for outcome in outcomes} == {APPLIED}, "the others' disks are enough"
    new_leader = cluster.leader(among=others)
    took = clock.monotonic() - began - ELECTION_TIMEOUT
    print(f"stalled disk: a new leader {took * 1000:.0f} ms after the stall threshold")
    assert "the disk is not responding" in problems(cluster, leader), "the monitor is free, though the disk hangs"
    assert {o.status for o in cluster.propose(new_leader, cluster.payloads(5), timeout=30.0)} == {APPLIED}
    cluster.log_stores[leader].answers.set()
    last = cluster.raft(new_leader).last_applied
    cluster.wait(lambda: cluster.raft(leader).last_applied >= last, "it catches up")
    cluster.wait(lambda: not problems(cluster, leader), "and says that all is well")


def proposed_here(cluster, leader):
    """Propose in this thread, as a connection's thread does. Returns a list that gets the outcomes later."""
    outcomes = []
    cluster.servers[leader].propose_here([(cluster.payloads(), 30.0, outcomes.extend)])
    return outcomes


def test_the_log_sync_thread_writes_a_leaders_log_and_no_proposer_waits_for_the_disk(cluster):
    leader = cluster.leader()
    disk = cluster.log_stores[leader]
    disk.answers.clear()
    disk.synced_by.clear()
    outcomes = proposed_here(cluster, leader)
    disk.answers.set()
    cluster.wait(lambda: outcomes, "it is applied")
    assert any(name.endswith("log-sync") for name in disk.synced_by)


def test_the_log_sync_thread_writes_the_entry_that_found_the_disk_full(cluster):
    """A proposer does not wait until the disk has room."""
    leader = cluster.leader()
    disk = cluster.log_stores[leader]
    disk.full = True
    outcomes = proposed_here(cluster, leader)
    cluster.wait(lambda: cluster.servers[leader].state.disk_full, "the write has failed")
    disk.full = False
    cluster.wait(lambda: outcomes, "it is applied")
    assert outcomes[0].status == APPLIED


@pytest.fixture
def leader():
    """A leader of three, without threads, whose log-sync thread has just begun to write."""
    monitor = ScriptedMonitor()
    members = Configuration("c" * 32, {n: Server("", n * 32) for n in "abc"}, ("a", "b", "c"))
    log = RaftLog()
    log.append(EntryBatch(1, [Run(1, 1, 0)], [encode_configuration(members)]))
    log.take_unstable(1 << 20)
    log.stable_to(1, 1)
    raft = Raft(
        node_id="a",
        incarnation="a" * 32,
        settings=RaftSettings(election_timeout=1.0),
        log=log,
        hard_state=HardState(1, ""),
        rng=random.Random(1),
        now=0.0,
    )
    state = ConsensusState(
        raft,
        MemoryLog(),
        MemoryHardState(),
        monitor,
        max_waiting_proposals=10,
        on_event=lambda event: None,
    )
    with monitor:
        raft.current_term, raft.voted_for, raft.role = 2, "a", Role.CANDIDATE
        raft.candidacy = Candidacy(0.0, is_first_election=False, leadership_transfer=False)
        roles.become_leader(raft, 0.0)
        state.process_ready(0.0)
        assert state.begin_log_write(0.0) is not None
    return state


@pytest.fixture
def faster_followers(leader):
    """They have stored the entry that the leader is writing."""
    for progress in leader.raft.progress.values():
        progress.match_index, progress.next_index = 2, 3


def test_a_disk_that_is_no_slower_than_the_others_counts_as_stalled_only_at_the_bound(leader):
    with leader.monitor:
        for now in (1.0, 3.0, MAX_EXTENSION - 1):
            leader.tick(now)
            assert (leader.raft.role, leader.disk_stalled) == (Role.LEADER, "")
            assert leader.next_deadline() > now
        leader.tick(MAX_EXTENSION + 1)
    assert leader.disk_stalled
    assert leader.raft.role is Role.FOLLOWER


def test_a_pause_during_a_write_is_not_taken_for_a_slow_disk(leader):
    leader.timer_due_at, leader.monitor.now = 0.05, 3.0
    with leader.monitor:
        leader.end_log_write(None, succeeded=True)
    assert leader.raft.extension.cause is Cause.PAUSE


def test_a_leader_keeps_its_term_while_its_followers_wait_for_their_disks(cluster):
    leader = cluster.leader()
    raft = cluster.raft(leader)
    cluster.propose(leader, cluster.payloads(), timeout=30.0)
    term, disks = raft.current_term, [disk for node_id, disk in cluster.log_stores.items() if node_id != leader]
    for disk in disks:
        disk.answers.clear()
    outcomes = proposed_here(cluster, leader)
    cluster.wait(lambda: raft.election_timeout > 7 * ELECTION_TIMEOUT, "the syncs have taken two election timeouts")
    for disk in disks:
        disk.answers.set()
    cluster.wait(lambda: outcomes, "the write commits")
    assert (outcomes[0].status, raft.role, raft.current_term) == (APPLIED, Role.LEADER, term)


def test_a_disk_counts_as_stalled_after_an_election_timeout(leader, faster_followers):
    """A sync that is outstanding for less than an election timeout changes nothing, however often it happens."""
    with leader.monitor:
        assert leader.next_deadline() <= leader.stall_deadline == 1.0
        leader.tick(0.99)
        assert not leader.disk_stalled
        assert not leader.raft.ineligible
        leader.raft.leadership.quorum_acked_at = 1.0
        leader.tick(1.0)
        assert leader.disk_stalled == leader.raft.ineligible == "the disk is not responding: a write has taken over 1 s"
        assert leader.stall_deadline == float("inf")
        assert leader.next_deadline() == pytest.approx(1.1), "the leader tries again soon to hand over"


def test_a_stalled_disk_is_logged_outside_the_monitor(leader, faster_followers, caplog):
    """The project's handler may write to that very disk, or send a mail."""
    with leader.monitor:
        leader.watch_disk(1.0)
        assert "is not responding" not in caplog.text
    assert "is not responding" in caplog.text


def test_messages_of_a_newer_term_wait_while_the_disk_stalls(leader, faster_followers):
    """The server would sync a newer term while it holds the monitor. So messages of a newer term must wait."""
    answer = AppendEntriesResponse(2, "b", "a", True, 1, 0, 0, 1, "b" * 32, 1, 0)
    newer = AppendEntriesResponse(3, "b", "a", False, 1, 0, 0, 1, "b" * 32, 1, 0)
    with leader.monitor:
        assert not leader.must_wait([answer, newer])
        leader.raft.leadership.quorum_acked_at = 1.0
        leader.tick(1.0)
        assert not leader.must_wait([answer])
        assert leader.must_wait([answer, newer])
        leader.end_log_write(UnstableEntries(0, 0, EntryBatch(2, [], [])), succeeded=True)
        assert not leader.must_wait([newer])
        assert not leader.raft.ineligible


def test_the_log_sync_thread_ends_after_the_disk_fails_in_a_compaction(leader, monkeypatch):
    leader.log_writer_busy = False
    leader.raft.commit_index = leader.raft.last_applied = 1
    monkeypatch.setattr(Raft, "compaction_floor", lambda raft, now: 1)
    leader.log_store = Mock(compactable_to=lambda index: index, compact_to=Mock(side_effect=StorageFailed("broken")))
    leader.log_store.base = LogBase()
    with pytest.raises(StorageFailed):
        snapshots.compact(leader, 1)
    leader.stop("the node is stopping")
    log_sync_main(leader, print)  # the scripted monitor fails if this waits


def test_a_disk_that_stalls_in_a_compaction_is_noticed_and_forgiven(leader, faster_followers):
    raft, seen = leader.raft, []
    leader.log_writer_busy, leader.log_write_began_at = False, float("inf")
    raft.commit_index = raft.last_applied = 1

    def stall(base):
        with leader.monitor:
            leader.monitor.now = raft.leadership.quorum_acked_at = 1.0
            leader.tick(1.0)
            seen.append(raft.ineligible)

    leader.log_store = Mock(compactable_to=lambda index: index, compact_to=stall, base=LogBase())
    assert snapshots.compact(leader, 1) == 1
    assert seen == ["the disk is not responding: a write has taken over 1 s"]
    assert (leader.disk_stalled, raft.ineligible, leader.stall_deadline) == ("", "", float("inf"))


def test_entries_are_sent_when_their_write_lock_expires_during_apply(leader):
    leader.raft.commit_index = 1
    for key in (b"h" * 24, b"w" * 24):
        leader.claim_write_lock(WriteLockClaim(key, "", 60.0, 60.0), print, lambda: False)
    leader.propose([([client_payload(TRANSACTION, b"o" * 16, 1, 0, b"x")], 60.0, print)])
    assert leader.raft.log.last_index == 2
    leader.peers = {"b": Mock(take=Mock(return_value=[]))}
    leader.coordinator.claims.open[b"h" * 24].deadline = 0.0  # its process has stopped renewing it
    leader.applied(1, [])
    assert leader.raft.log.last_index == 3
    assert leader.peers["b"].take.called


def test_apply_continues_if_a_snapshot_replaces_the_log_that_it_reads(leader):
    raft, machine = leader.raft, Mock(max_entries=10)
    raft.resign(0.0, "a test")
    raft.commit_index = 1
    raft.log._drop_oldest(1)  # entry 1 is on disk only

    def read(first_index, last_index, max_bytes):
        leader.call_locked(lambda raft, now: raft.restore_snapshot(LogBase(9, 2), now))
        raise LogCompacted("entry 1 has been compacted: the log begins at 10")

    leader.log_store = Mock(read=read)
    StateMachineThread(leader, machine, print, MaintenanceHooks(), print).round()
    assert raft.lacks_database
    assert not machine.apply.called
