"""A server whose disk lost some of its promises neither votes nor counts until it has them again (FAST '18)."""

import copy
import random

import msgspec
import pytest

from raftlog.raft.consensus import membership
from raftlog.raft.consensus.events import RecoveryBegan
from raftlog.raft.consensus.messages import AppendEntriesResponse, RequestVoteResponse, TimeoutNow
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.state import HardState, Role
from tests.raft.consensus.cluster import ConsensusCluster, Disk, command
from tests.raft.consensus.messages import acknowledgement


def damage(
    cluster: ConsensusCluster, node_id: str, *, keep: int, recovery_id: int = 7, term: int | None = None
) -> Raft:
    """The server restarts from a directory that was cut after `keep`. With `term` it has also lost its hard state."""
    disk = cluster.disks[node_id]
    disk.truncate_from(keep + 1)
    if term is not None:
        disk.hard_state = HardState(current_term=term, voted_for="")
    disk.hard_state = msgspec.structs.replace(disk.hard_state, recovery_id=recovery_id)
    raft = cluster.rafts[node_id] = Raft(
        node_id=node_id,
        incarnation=disk.incarnation,
        settings=cluster.settings,
        log=disk.load_log(),
        hard_state=disk.hard_state,
        rng=random.Random(3),
        now=cluster.now,
    )
    for other in cluster.rafts.values():
        other.peer_reset(node_id)
    return raft


@pytest.fixture
def cluster():
    """a leads b and c; all have the same six entries."""
    cluster = ConsensusCluster("a", "b", "c", formed=True)
    cluster.elect("a")
    cluster.propose("a", "one", "two", "three", "four")
    cluster.run(0.5)
    assert {raft.commit_index for raft in cluster.rafts.values()} == {6}
    return cluster


def test_a_recovery_ends_once_the_server_has_the_leaders_barrier(cluster):
    raft = damage(cluster, "b", keep=2)
    cluster.run(0.5)
    progress = cluster.leader.progress["b"]
    assert progress.recovery_index == 7  # the barrier: a no-op after all entries of the leader
    assert cluster.disks["b"].payloads() == cluster.disks["a"].payloads()
    assert (raft.recovery_id, cluster.disks["b"].hard_state.recovery_id, progress.recovery_id) == (0, 0, 0)
    cluster.crash("c")
    cluster.propose("a", "five")
    cluster.run(0.5)
    assert raft.commit_index == 8  # it counts again


def test_a_recovering_server_does_not_count(cluster):
    """Two of three are up and one of them recovers: no commit, and no leader for longer than an election timeout."""
    cluster.crash("c")
    raft = damage(cluster, "b", keep=2)
    cluster.propose("a", "five")
    cluster.run(0.3)
    assert cluster.disks["b"].payloads() == cluster.disks["a"].payloads()
    assert cluster.rafts["a"].commit_index == 6
    assert raft.recovery_id == 7
    cluster.run(3)
    assert cluster.rafts["a"].role is not Role.LEADER
    cluster.restart("c")
    cluster.run(3)
    assert raft.recovery_id == 0
    assert cluster.leader.commit_index >= 8


def test_a_recovering_server_does_not_vote_or_stand_for_election(cluster):
    """The only server with the last entries is down: nobody may be elected without them."""
    cluster.partition(["a", "b"], ["c"])
    cluster.propose("a", "five")
    cluster.run(0.3)
    assert cluster.rafts["a"].commit_index == 7  # by a and b
    cluster.crash("a")
    damage(cluster, "b", keep=6)
    cluster.heal()
    cluster.run(5)
    assert {raft.role for raft in cluster.rafts.values()} <= {Role.FOLLOWER, Role.PRE_CANDIDATE}
    refusals = [m for m in cluster.sent if isinstance(m, RequestVoteResponse) and m.sender == "b" and m.reason]
    assert any("lost acknowledged data" in refusal.reason for refusal in refusals)
    cluster.do("b", lambda raft: raft.step(TimeoutNow(raft.current_term, "c", "b"), cluster.now))
    assert cluster.rafts["b"].role is Role.FOLLOWER
    cluster.restart("a")
    cluster.run(5)
    assert cluster.rafts["b"].recovery_id == 0
    assert cluster.leader.log.term_at(7) == 2  # "five" has survived


def test_a_forgotten_vote_does_no_harm():
    """b voted for c in term 3, where c's election is not over, and forgets it.

    It follows a in term 2 again. It counts only once a majority without it has an entry that c cannot have.
    """
    cluster = ConsensusCluster("a", "b", "c", "d", "e", formed=True)
    cluster.elect("a")
    cluster.run(0.3)
    cluster.partition(["a", "d", "e"], ["b"], ["c"])
    cluster.cuts -= {("c", "b")}
    cluster.rafts["b"].suspect_leader("a", cluster.now)
    cluster.rafts["c"].suspect_leader("a", cluster.now)
    cluster.do("c", lambda raft: raft.step(TimeoutNow(2, "a", "c"), cluster.now))
    cluster.settle()
    assert cluster.disks["b"].hard_state == HardState(current_term=3, voted_for="c")
    raft = damage(cluster, "b", keep=2, term=2)
    cluster.partition(["a", "b"], ["d", "e"], ["c"])
    cluster.propose("a", "five")
    cluster.run(0.2)
    assert raft.log.last_index >= 3
    assert cluster.rafts["a"].commit_index == 2
    cluster.partition(["a", "b", "d", "e"], ["c"])
    cluster.run(0.3)
    assert raft.recovery_id == 0
    # c's request reaches d and e only now: they have the barrier, c has not.
    cluster.crash("a")
    cluster.heal()
    cluster.run(5)
    assert cluster.leader.node_id != "c"
    assert cluster.leader.commit_index >= 4


def test_answers_from_before_the_repair_are_recognized_by_their_round(cluster):
    old = next(m for m in reversed(cluster.sent) if isinstance(m, AppendEntriesResponse) and m.sender == "b")
    assert old.match_index == 6
    damage(cluster, "b", keep=2)
    cluster.cut("a", "b")
    heard = acknowledgement(
        "b", "a", term=2, index=6, success=False, conflict_index=3, round=old.round, last_log_index=2, recovery_id=7
    )
    cluster.deliver_anyway(heard)
    progress = cluster.rafts["a"].progress["b"]
    assert (progress.recovery_id, progress.match_index, progress.next_index) == (7, 0, 3)
    cluster.deliver_anyway(old)
    assert (progress.recovery_id, progress.match_index) == (7, 0)


def test_another_repair_of_the_same_server_needs_another_barrier(cluster):
    raft = damage(cluster, "b", keep=2)
    cluster.run(0.5)
    assert raft.recovery_id == 0
    raft = damage(cluster, "b", keep=3, recovery_id=8)
    cluster.run(0.5)
    assert raft.recovery_id == 0
    assert cluster.leader.progress["b"].recovery_index == 8


def test_a_barrier_of_an_older_leader_ends_nothing(cluster):
    cluster.cut("b", "c")
    raft = damage(cluster, "b", keep=2)
    cluster.partition(["a", "b"], ["c"])
    cluster.run(0.2)
    assert raft.recovery_index == 7
    assert raft.log.last_index == 7
    cluster.partition(["c"], ["b"], ["a"])
    cluster.run(2)
    cluster.heal()
    cluster.run(3)
    assert raft.recovery_id == 0
    assert raft.recovery_term == cluster.leader.current_term > 2


def test_a_learner_that_recovers_is_not_caught_up():
    cluster = ConsensusCluster("a", "b", "c", learners=["d"], formed=True)
    cluster.elect("a")
    cluster.run(0.3)
    leader = cluster.rafts["a"]
    progress = leader.progress["d"]
    membership._is_caught_up(leader, progress, cluster.now)  # begins a round
    assert membership._is_caught_up(leader, progress, cluster.now)
    progress.recovery_id = 7
    assert not membership._is_caught_up(leader, progress, cluster.now)


# The disk went back, and its server does not know it


def go_back(cluster: ConsensusCluster, node_id: str, disk: Disk) -> Raft:
    """The server restarts with an older copy of its disk, hard state included."""
    cluster.disks[node_id] = disk
    raft = cluster.restart(node_id)
    for other in cluster.rafts.values():
        other.peer_reset(node_id)
    return raft


def test_a_leader_notices_that_a_follower_went_back_and_the_follower_recovers(cluster):
    before = copy.deepcopy(cluster.disks["b"])
    cluster.propose("a", "five", "six")
    cluster.run(0.5)
    go_back(cluster, "b", before)
    cluster.run(0.5)
    began = [event for event in cluster.events["a"] if isinstance(event, RecoveryBegan)]
    assert [(event.node_id, event.barrier) for event in began] == [("b", 9)]
    assert cluster.disks["b"].payloads() == cluster.disks["a"].payloads()
    assert cluster.disks["b"].hard_state.recovery_id == cluster.leader.progress["b"].recovery_id == 0
    cluster.crash("c")
    cluster.propose("a", "seven")
    cluster.run(0.5)
    assert cluster.rafts["b"].commit_index == 10  # it counts again


def test_a_follower_whose_disk_went_back_elects_no_server_without_the_lost_entries(cluster):
    """c lacks "five", which a and b had committed. When a is gone, only the forgotten promise of b is in c's way."""
    before = copy.deepcopy(cluster.disks["b"])
    cluster.partition(["a", "b"], ["c"])
    cluster.propose("a", "five")
    cluster.run(0.1)
    assert cluster.rafts["a"].commit_index == 7
    go_back(cluster, "b", before)
    cluster.full_disks.add("b")  # b cannot write new entries, but hears its leader
    cluster.run(0.2)
    assert cluster.disks["b"].hard_state.recovery_id
    cluster.crash("a")
    cluster.heal()
    cluster.restart("b")  # b still knows that it is recovering
    cluster.run(5)
    assert {raft.role for raft in cluster.rafts.values()} <= {Role.FOLLOWER, Role.PRE_CANDIDATE}
    cluster.full_disks.clear()
    cluster.restart("a")
    cluster.run(5)
    assert command("five") in cluster.disks["c"].payloads()
    assert cluster.rafts["b"].recovery_id == 0


def test_a_follower_that_goes_back_again_and_forgets_its_recovery_begins_another(cluster):
    before = copy.deepcopy(cluster.disks["b"])
    cluster.propose("a", "five", "six")
    cluster.run(0.5)
    cluster.crash("c")  # so that no barrier is committed
    for _ in range(2):
        go_back(cluster, "b", copy.deepcopy(before))
        cluster.run(0.15)
        assert cluster.disks["b"].hard_state.recovery_id
    cluster.restart("c")
    cluster.run(3)
    assert cluster.rafts["b"].recovery_id == 0
    assert cluster.disks["b"].payloads() == cluster.disks["a"].payloads()


def test_an_answer_that_was_overtaken_begins_no_recovery(cluster):
    """An old answer of b arrives late. b has acknowledged more entries since."""
    old = next(m for m in reversed(cluster.sent) if isinstance(m, AppendEntriesResponse) and m.sender == "b")
    cluster.propose("a", "five")
    cluster.settle()
    progress = cluster.rafts["a"].progress["b"]
    assert old.last_log_index < progress.match_index
    cluster.deliver_anyway(old)
    assert progress.recovery_id == 0
