"""Before a read, the leader asks a majority whether it still leads (ReadIndex, dissertation §6.4)."""

import pytest

from raftlog.raft.consensus.messages import AppendEntries, ReadIndexRequest, ReadIndexResponse
from raftlog.raft.consensus.state import Role
from tests.raft.consensus.cluster import ConsensusCluster


@pytest.fixture
def three():
    """a leads, and entry 3 is committed on all."""
    cluster = ConsensusCluster("a", "b", "c", formed=True)
    cluster.elect("a")
    cluster.propose("a", "one")
    cluster.settle()
    cluster.sent.clear()
    return cluster


def read(cluster, node_id, request_id):
    """Ask for a read. Its answer is (request_id, index) in cluster.reads; index 0 means that it was refused."""
    cluster.do(node_id, lambda raft: raft.request_read(request_id, cluster.now))


def test_a_read_waits_for_a_majority_and_gets_the_commit_index(three):
    read(three, "a", 1)
    assert three.reads["a"] == []
    three.settle()
    assert three.reads["a"] == [(1, 3)]


def test_a_read_waits_for_a_round_that_began_after_it(three):
    """Answers to earlier messages do not prove that the leader still leads."""
    three.propose("a", "two")
    answers = []
    for message in [each for each in three.sent if isinstance(each, AppendEntries) and each.recipient == "b"]:
        three.rafts["b"].step(message, three.now)
        work = three.rafts["b"].take_unstable()
        three.disks["b"].append(work.entries)
        three.rafts["b"].stable_to(index=work.entries.last_index, term=work.entries.last_term)
        answers += three.rafts["b"].take_replies()
    three.wire.clear()
    read(three, "a", 1)
    for answer in answers:
        three.do("a", lambda raft, answer=answer: raft.step(answer, three.now))
    assert three.rafts["a"].commit_index == 4
    assert three.reads["a"] == []
    three.settle()
    assert three.reads["a"] == [(1, 3)]


def test_a_read_asks_only_as_many_followers_as_it_needs_and_leaves_a_silent_one_out(three):
    read(three, "a", 1)
    three.settle()
    [asked] = [each.recipient for each in three.sent if isinstance(each, AppendEntries)]
    three.cut("a", asked)
    read(three, "a", 2)
    three.run(2 * three.rafts["a"].settings.heartbeat_interval)
    read(three, "a", 3)
    three.settle()  # no time passes
    assert three.reads["a"] == [(1, 3), (2, 3), (3, 3)]


def test_reads_are_batched_in_rounds(three):
    for request_id in range(1, 51):
        read(three, "a", request_id)
    three.settle()
    assert [request_id for request_id, _ in three.reads["a"]] == list(range(1, 51))
    assert len([each for each in three.sent if isinstance(each, AppendEntries) and each.recipient == "b"]) <= 2


def test_a_follower_asks_the_leader_once_for_all_its_reads(three):
    three.cut("b", "a")
    three.rafts["b"].request_read(1, three.now)
    three.rafts["b"].request_read(2, three.now)
    three.heal()
    three.do("b", lambda raft: None)
    three.settle()
    assert three.reads["b"] == [(1, 3), (2, 3)]
    assert len([each for each in three.sent if isinstance(each, ReadIndexRequest)]) == 1


def test_a_read_without_a_leader_is_refused_at_once():
    cluster = ConsensusCluster("a", "b", "c", formed=True)
    read(cluster, "a", 1)
    assert cluster.reads["a"] == [(1, 0)]


def test_reads_are_refused_when_leadership_is_lost(three):
    three.partition(["a"], ["b", "c"])
    read(three, "a", 1)
    three.deliver_anyway(ReadIndexRequest(term=2, sender="b", recipient="a", request_id=77))
    three.run(0.6)
    assert three.rafts["a"].role is not Role.LEADER
    assert three.reads["a"] == [(1, 0)]
    assert [(each.request_id, each.read_index) for each in three.sent if isinstance(each, ReadIndexResponse)] == [
        (77, 0)
    ]


def test_a_followers_reads_are_refused_when_the_leader_changes(three):
    three.cut("b", "a")
    read(three, "b", 1)
    three.heal()
    three.elect("c")
    assert three.reads["b"] == [(1, 0)]


def test_a_followers_reads_are_refused_when_its_connection_to_the_leader_is_lost(three):
    three.cut("b", "a")
    read(three, "b", 1)
    three.do("b", lambda raft: raft.peer_reset("a"))
    assert three.reads["b"] == [(1, 0)]


def test_an_answer_meant_for_the_process_before_a_restart_matches_nothing(three):
    """Each process has its own request ids. So the late answer belongs to no read of the new process."""
    three.cut("a", "b")
    read(three, "b", 1)
    (request,) = [each for each in three.sent if isinstance(each, ReadIndexRequest)]
    three.heal()
    three.restart("b")
    three.run(0.2)
    three.cut("a", "b")
    read(three, "b", 2)
    late = ReadIndexResponse(term=2, sender="a", recipient="b", request_id=request.request_id, read_index=1)
    three.deliver_anyway(late)
    assert three.reads["b"] == []


def test_a_new_leader_answers_only_once_an_entry_of_its_term_is_committed():
    """Until then, the new leader may not know every committed entry (§6.4, step 1)."""
    cluster = ConsensusCluster("a", "b", "c", formed=True)
    cluster.full_disks |= {"a", "b", "c"}
    cluster.elect("a")
    read(cluster, "a", 1)
    cluster.settle()
    assert cluster.reads["a"] == []
    cluster.full_disks.clear()
    for node_id in "abc":
        cluster.do(node_id, lambda raft: None)
    cluster.settle()
    assert cluster.reads["a"] == [(1, 2)]


def test_a_new_leader_does_not_answer_with_its_older_commit_index(three):
    """c holds the committed entry 4, but does not know that it is committed when it takes over."""
    three.cut("a", "b")
    three.propose("a", "two")
    three.deliver(three.wire.pop(0))
    three.cut("a", "c")
    three.settle()
    assert (three.rafts["a"].commit_index, three.rafts["c"].commit_index) == (4, 3)
    three.crash("a")
    three.full_disks |= {"b", "c"}
    three.elect("c")
    read(three, "c", 1)
    three.settle()
    assert three.reads["c"] == []
    three.full_disks.clear()
    for node_id in "bc":
        three.do(node_id, lambda raft: None)
    three.settle()
    assert three.reads["c"] == [(1, 5)]


def test_a_single_voter_answers_at_once():
    cluster = ConsensusCluster("a", formed=True)
    cluster.do("a", lambda raft: raft.tick(cluster.now))
    read(cluster, "a", 1)
    read(cluster, "a", 2)
    assert cluster.reads["a"] == [(1, 2), (2, 2)]


def test_a_server_that_does_not_lead_refuses_reads(three):
    three.deliver(ReadIndexRequest(term=2, sender="c", recipient="b", request_id=5))
    (found,) = [each for each in three.sent if isinstance(each, ReadIndexResponse)]
    assert (found.request_id, found.read_index) == (5, 0)


def test_the_next_round_of_reads_shows_in_read_round(three):
    raft = three.rafts["a"]
    read(three, "a", 1)
    first = raft.leadership.read_round
    read(three, "a", 2)
    assert raft.leadership.read_round == first  # a round is under way
    three.settle()
    assert raft.leadership.read_round == first + 1
    assert three.reads["a"] == [(1, 3), (2, 3)]
    assert three.rafts["b"].leadership is None


def test_reads_survive_lost_rounds(three):
    three.cut("a", "b")
    three.cut("a", "c")
    read(three, "a", 1)
    three.settle()
    three.heal()
    three.propose("a", "two")
    three.run(0.15)
    assert [request_id for request_id, _ in three.reads["a"]] == [1]


def test_a_follower_that_forms_a_majority_with_the_leader_needs_no_round(three):
    read(three, "b", 1)
    three.settle()
    assert three.reads["b"] == [(1, 3)]
    assert [type(each) for each in three.sent] == [ReadIndexRequest, ReadIndexResponse]


@pytest.mark.parametrize("flaw", ["older term", "another incarnation", "recovering"])
def test_a_request_that_proves_nothing_waits_for_a_round(three, flaw):
    incarnation = {"another incarnation": "other", "recovering": ""}.get(flaw, three.rafts["b"].incarnation)
    term = three.rafts["a"].current_term - (flaw == "older term")
    three.partition(["a"], ["b", "c"])
    three.deliver_anyway(ReadIndexRequest(term=term, sender="b", recipient="a", request_id=7, incarnation=incarnation))
    assert not [each for each in three.sent if isinstance(each, ReadIndexResponse)]


def test_a_deposed_leader_and_one_follower_of_five_confirm_no_read():
    five = ConsensusCluster(*"abcde", formed=True)
    five.elect("a")
    five.settle()
    five.partition(["a", "b"], ["c", "d", "e"])
    read(five, "b", 1)
    five.run(0.6)
    assert five.reads["b"] == [(1, 0)]


def test_the_answer_tells_a_follower_that_its_entries_are_committed(three):
    follower = three.rafts["b"]
    follower.commit_index = 2
    follower.step(
        ReadIndexResponse(term=follower.current_term - 1, sender="a", recipient="b", request_id=9, read_index=3),
        three.now,
    )
    assert follower.commit_index == 2
    follower.step(
        ReadIndexResponse(term=follower.current_term, sender="a", recipient="b", request_id=9, read_index=3), three.now
    )
    assert follower.commit_index == 3


def test_a_follower_that_lacks_the_entries_of_its_read_gets_them_without_delay(three):
    three.cut("a", "b")
    three.propose("a", "two")
    three.settle()
    three.deliver_anyway(ReadIndexRequest(three.rafts["b"].current_term, "b", "a", 7, three.rafts["b"].incarnation))
    assert three.rafts["a"].progress["b"].awaited_index == 4
