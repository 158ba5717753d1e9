"""Replication: the pipeline, heartbeats, the commit index, entries from disk, limits, violations."""

import pytest

from raftlog.exceptions import Overloaded
from raftlog.exceptions.consensus import InvalidEntry, ProtocolViolation
from raftlog.exceptions.proposals import NotLeader
from raftlog.raft.consensus.entries import CONFIGURATION, NO_OP_PAYLOAD, EntryBatch, Run
from raftlog.raft.consensus.events import LogTruncated
from raftlog.raft.consensus.log import FetchEntries
from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse
from raftlog.raft.consensus.progress import ProgressState
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.raft.consensus.state import Role
from tests.raft.consensus.cluster import ConsensusCluster, cluster_of, command
from tests.raft.consensus.messages import acknowledgement, append_entries


def leading(**arguments):
    """a leads b and c in term 2. Entries 1 (configuration) and 2 (a's no-op) are committed, so 3 comes next."""
    cluster = ConsensusCluster("a", "b", "c", formed=True, **arguments)
    cluster.elect("a")
    cluster.sent.clear()
    return cluster


@pytest.fixture
def three():
    return leading()


def appends(cluster, recipient="b"):
    return [each for each in cluster.sent if isinstance(each, AppendEntries) and each.recipient == recipient]


def acks(cluster, sender="b"):
    return [each for each in cluster.sent if isinstance(each, AppendEntriesResponse) and each.sender == sender]


def test_a_leader_times_the_answers_of_its_followers(three):
    three.run(1.0)
    trips = {peer: progress.round_trip for peer, progress in three.rafts["a"].progress.items()}
    assert trips == {"b": 0.0, "c": 0.0}  # a test's clock stands still while messages are in transit
    assert three.rafts["a"].progress["b"].timed_round == 0


# The pipeline


def test_entries_are_pipelined_without_waiting_for_answers():
    cluster = leading(settings=RaftSettings(max_append_entries=2, max_inflight_messages=3))
    cluster.propose("a", *"abcdefghij")
    sent = [(each.entries.first_index, each.entries.last_index) for each in appends(cluster)]
    assert sent == [(3, 4), (5, 6), (7, 8)]
    cluster.settle()
    assert cluster.rafts["b"].commit_index == 12


def test_the_window_is_limited_in_bytes_too():
    size = len(command("x" * 100))
    cluster = leading(settings=RaftSettings(max_append_bytes=size, max_inflight_bytes=2 * size))
    cluster.propose("a", *["x" * 100] * 5)
    assert [len(each.entries) for each in appends(cluster)] == [1, 1]


def test_one_entry_over_the_limit_goes_alone():
    cluster = leading(settings=RaftSettings(max_append_bytes=100))
    cluster.propose("a", "x" * 1000, "y", "z")
    assert [len(each.entries) for each in appends(cluster)] == [1, 2]


def test_a_lost_message_is_noticed_by_the_next_heartbeat(three):
    three.cut("a", "b")
    three.propose("a", "one")
    three.settle()
    three.heal()
    three.run(0.15)
    assert three.rafts["b"].log.last_index == 3
    assert three.rafts["a"].progress["b"].state is ProgressState.REPLICATE


def test_a_lost_message_is_sent_again_after_an_election_timeout_without_a_heartbeat(three):
    """Entries beyond match_index in the follower's log may be another leader's."""
    progress = three.rafts["a"].progress["b"]
    three.cut("a", "b")
    three.propose("a", "one")
    three.settle()
    assert progress.retry_at == three.now + 0.5
    assert three.rafts["a"].next_deadline("b") <= progress.retry_at
    three.now = progress.retry_at
    message = three.rafts["a"].next_message("b", three.now)
    assert message.entries.payloads == [command("one")]


def test_messages_out_of_order_are_refused_and_sent_again(three):
    three.cut("a", "b")
    three.propose("a", "one")
    three.propose("a", "two")
    one, two = (each for each in appends(three) if len(each.entries))
    three.heal()
    three.deliver(two)
    three.deliver(one)
    three.deliver(two)
    three.run(0.3)
    assert three.disks["b"].payloads() == three.disks["a"].payloads()


def test_entries_without_an_acknowledgement_are_sent_again_over_a_new_connection(three):
    three.cut("a", "b")
    three.propose("a", "one")
    three.settle()
    three.heal()
    three.do("a", lambda raft: raft.peer_reset("b"))
    three.settle()
    assert three.rafts["b"].log.last_index == 3


# Heartbeats


def test_heartbeats_succeed_whatever_is_in_flight(three):
    three.cut("a", "b")
    three.propose("a", "one")
    three.heal()
    three.wire.clear()
    three.sent.clear()
    three.now += 0.1
    heartbeat = three.rafts["a"].next_message("b", three.now, urgent=True)
    assert (heartbeat.prev_log_index, heartbeat.prev_log_term, len(heartbeat.entries)) == (2, 2, 0)
    three.deliver(heartbeat)
    (found,) = acks(three)
    assert (found.success, found.match_index, found.round) == (True, 2, heartbeat.round)


def test_urgent_messages_have_no_entries(three):
    raft = three.rafts["a"]
    raft.propose([command("one")], 0, three.now)
    assert raft.next_message("b", three.now, urgent=True) is None
    assert len(raft.next_message("b", three.now).entries) == 1


def test_entries_count_as_a_heartbeat(three):
    three.now += 0.09
    three.propose("a", "one")
    three.settle()
    assert three.rafts["a"].next_deadline("b") == pytest.approx(three.now + 0.1)


def test_a_slow_disk_of_a_follower_starts_no_election(three):
    """The follower answers heartbeats at once, and acknowledges durable entries only."""
    three.full_disks |= {"b", "c"}
    three.run(0.05)
    three.propose("a", "one")
    three.run(3)
    assert (three.leader.node_id, three.leader.current_term) == ("a", 2)
    assert three.leader.commit_index == 2
    three.full_disks.clear()
    three.run(0.2)
    assert three.leader.commit_index == 3


def test_entries_alone_do_not_keep_check_quorum_from_its_answers(three):
    """Under a steady stream of entries no heartbeat is due; a follower answers each round before its disk does."""
    three.full_disks |= {"b", "c"}
    for _ in range(60):
        three.propose("a", "one")
        three.run(0.05)
    assert three.rafts["a"].role is Role.LEADER


# The commit index on its way


def test_followers_learn_of_a_newer_commit_index_at_once(three):
    three.propose("a", "one")
    three.settle()
    assert [raft.commit_index for raft in three.rafts.values()] == [3, 3, 3]
    assert [(len(each.entries), each.leader_commit) for each in appends(three)] == [(1, 2), (0, 3)]


def test_a_newer_commit_index_is_sent_with_entries_where_there_are_some(three):
    three.propose("a", "one")
    three.deliver(three.wire.pop(0))
    raft = three.rafts["a"]
    for message in list(three.wire):
        if isinstance(message, AppendEntriesResponse):
            raft.step(message, three.now)
    assert raft.commit_index == 3
    raft.propose([command("two")], 0, three.now)
    message = raft.next_message("b", three.now)
    assert (len(message.entries), message.leader_commit) == (1, 3)
    assert raft.next_message("b", three.now) is None


def test_a_leader_commits_with_its_followers_before_its_own_disk(three):
    three.full_disks.add("a")
    three.propose("a", "one")
    three.settle()
    assert three.rafts["a"].commit_index == 3
    assert three.rafts["a"].log.stable_index == 2


# Entries from disk


def test_entries_that_left_memory_are_fetched_from_disk():
    cluster = leading(settings=RaftSettings(max_window_bytes=200))
    cluster.crash("b")
    cluster.propose("a", *[f"{i}" for i in range(20)])
    cluster.settle()
    cluster.propose("a", *[f"{i}" for i in range(20)])
    cluster.settle()
    raft = cluster.rafts["a"]
    assert raft.log.window_first > 3
    raft.peer_reset("b")
    request = raft.next_message("b", cluster.now)
    assert isinstance(request, FetchEntries)
    assert (request.peer, request.first_index) == ("b", raft.progress["b"].match_index + 1)
    assert request.last_index < raft.log.window_first
    assert raft.next_message("b", cluster.now) == request  # asking again is harmless
    batch = cluster.disks["a"].read(request.first_index, request.last_index)
    stale = EntryBatch(batch.first_index + 1, [Run(count=1, term=2, log_time=0)], [command()])
    assert raft.fetched(request, stale, cluster.now) is None
    assert raft.fetched(request._replace(term=1), batch, cluster.now) is None
    assert raft.fetched(request, batch, cluster.now).entries == batch
    cluster.restart("b")
    raft.peer_reset("b")
    cluster.run(0.3)
    assert cluster.disks["b"].payloads() == cluster.disks["a"].payloads()


# Limits


def test_uncommitted_bytes_are_limited():
    cluster = leading(settings=RaftSettings(max_uncommitted_bytes=100))
    cluster.partition(["a"], ["b", "c"])
    cluster.propose("a", "x" * 500)
    with pytest.raises(Overloaded, match="the limit is 100") as caught:
        cluster.propose("a", "y")
    assert caught.value.retry_after > 0
    cluster.heal()
    cluster.run(0.2)
    cluster.propose("a", "y")


@pytest.mark.parametrize("payload", [b"", NO_OP_PAYLOAD, bytes([CONFIGURATION]) + b"x", b"\xff"])
def test_only_client_entries_are_proposed(three, payload):
    with pytest.raises(InvalidEntry):
        three.rafts["a"].propose([command(), payload], 0, three.now)
    assert three.rafts["a"].log.last_index == 2


def test_a_follower_takes_no_proposals(three):
    with pytest.raises(NotLeader) as caught:
        three.propose("b", "one")
    assert caught.value.leader_id == "a"


def test_log_time_never_goes_back_over_leaders(three):
    three.do("a", lambda raft: raft.propose([command("one")], 5_000, three.now))
    three.settle()
    three.elect("b")
    three.do("b", lambda raft: raft.propose([command("two")], 3_000, three.now))
    three.settle()
    times = [run.log_time for batch in three.disks["c"].batches for run in batch.runs]
    assert times == sorted(times)
    assert times[-1] == 5_000


# Other incarnations and violations


def test_acknowledgements_of_another_incarnation_count_for_nothing(three):
    three.partition(["a"], ["b", "c"])
    three.propose("a", "one")
    before = three.leader.quorum_deadline
    three.now += 0.2
    for term in (2, 9):
        three.deliver_anyway(
            acknowledgement("b", "a", term=term, index=3, success=term == 2, incarnation="emptied", round=99)
        )
    raft = three.rafts["a"]
    assert (raft.role, raft.current_term, raft.commit_index) == (Role.LEADER, 2, 2)
    assert raft.quorum_deadline == before


def test_a_server_refuses_entries_for_another_incarnation(three):
    message = append_entries("c", "b", term=7, incarnation="an older directory")
    three.deliver_anyway(message)
    assert (acks(three)[0].success, three.rafts["b"].current_term) == (False, 2)


def test_an_answer_to_an_earlier_leadership_counts_for_nothing(three):
    """The same server leads again, and counts its rounds from the start. The follower has answered no round of the new
    term yet."""
    three.propose("a", "one")
    three.run(2)
    late = appends(three)[-1]
    for leader, successor in ("ac", "ca"):
        three.do(leader, lambda raft, to=successor: raft.transfer_leadership(to, three.now))
        three.run(0.2)
    progress = three.rafts["a"].progress["b"]
    assert progress.match_round < late.round
    before = progress.match_index, progress.acked_round
    three.sent.clear()
    three.deliver_anyway(late)
    (answer,) = acks(three)
    assert (answer.term, answer.success, answer.round) == (three.rafts["a"].current_term, False, 0)
    three.deliver_anyway(answer)
    assert (progress.match_index, progress.acked_round, progress.recovery_id) == (*before, 0)


def test_two_leaders_of_one_term_are_a_violation(three):
    message = append_entries("c", "b", term=2, prev=(1, 1))
    with pytest.raises(ProtocolViolation, match="a term has one leader"):
        three.rafts["b"].step(message, three.now)


def test_a_committed_entry_is_never_replaced(three):
    entries = EntryBatch(2, [Run(count=1, term=5, log_time=0)], [command("other")])
    with pytest.raises(ProtocolViolation, match="committed entries never change"):
        three.rafts["b"].step(append_entries("c", "b", term=5, prev=(1, 1), entries=entries), three.now)


def test_an_acknowledgement_beyond_the_log_is_a_violation(three):
    message = acknowledgement("b", "a", term=2, index=99)
    with pytest.raises(ProtocolViolation, match="acknowledges index 99"):
        three.rafts["a"].step(message, three.now)


@pytest.mark.parametrize(("sender", "recipient"), [("c", "x"), ("b", "b")])
def test_messages_for_others_are_a_violation(three, sender, recipient):
    message = acknowledgement(sender, recipient, term=2, index=1)
    with pytest.raises(ProtocolViolation):
        three.rafts["b"].step(message, three.now)


def test_a_deposed_leaders_uncommitted_entry_is_replaced(three):
    """§5.3, Figure 7; the truncation reaches the disk before the new entries do."""
    three.partition(["a"], ["b", "c"])
    three.propose("a", "lost")
    three.run(1.0)
    if three.rafts["b"].role is not Role.LEADER:
        three.elect("b")
    three.propose("b", "kept")
    three.settle()
    three.heal()
    three.run(0.5)
    assert three.disks["a"].payloads() == three.disks["b"].payloads()
    assert command("lost") not in three.disks["a"].payloads()
    assert any(isinstance(event, LogTruncated) and event.first_index == 3 for event in three.events["a"])


@pytest.mark.slow
@pytest.mark.parametrize("lost", [1, 5])
def test_a_long_partition_is_over_soon_after_it_healed(three, lost):
    """The deposed leader's log reaches as far as the entries that got lost on the way to it."""
    three.partition(["a"], ["b", "c"])
    three.propose("a", *["lost"] * lost)
    three.run(20)
    three.heal()
    three.run(0.6)
    assert three.disks["a"].payloads() == three.disks["b"].payloads() == three.disks["c"].payloads()
    assert three.rafts["a"].commit_index == three.leader.commit_index


# Acknowledgements that wait for the disk


def test_acknowledgements_that_become_due_together_are_sent_as_one(three):
    raft = three.rafts["b"]
    three.cut("b", "a")
    for text in ("one", "two"):
        three.propose("a", text)
    for message in [each for each in appends(three) if len(each.entries)]:
        raft.step(message, three.now)
    assert [each.match_index for each in raft.take_replies()] == [2]
    work = raft.take_unstable()
    raft.stable_to(index=3, term=2)
    assert [each.match_index for each in raft.take_replies()] == [3]
    raft.stable_to(index=work.entries.last_index, term=work.entries.last_term)
    assert [each.match_index for each in raft.take_replies()] == [4]


def test_an_acknowledgement_is_dropped_with_its_entries(three):
    raft = three.rafts["b"]
    three.propose("a", "one")
    raft.step(appends(three)[0], three.now)
    raft.take_replies()
    taken = raft.take_unstable()
    newer = EntryBatch(3, [Run(count=1, term=3, log_time=0)], [command("other")])
    raft.step(append_entries("c", "b", term=3, prev=(2, 2), entries=newer), three.now)
    raft.hard_state_saved(raft.unsaved_hard_state)
    raft.stable_to(index=taken.entries.last_index, term=taken.entries.last_term)
    assert {each.match_index for each in raft.take_replies()} == {2}
    work = raft.take_unstable()
    assert work.truncate_from == 3
    raft.stable_to(index=3, term=3)
    (found,) = raft.take_replies()
    assert (found.recipient, found.match_index) == ("c", 3)


def test_an_acknowledgement_is_dropped_with_its_term(three):
    """A follower in a newer term acknowledges nothing to the leader of the older term."""
    raft = three.rafts["b"]
    three.propose("a", "one")
    raft.step(appends(three)[0], three.now)
    raft.take_replies()
    work = raft.take_unstable()
    raft.step(append_entries("c", "b", term=3, prev=(2, 2)), three.now)
    raft.hard_state_saved(raft.unsaved_hard_state)
    raft.stable_to(index=work.entries.last_index, term=work.entries.last_term)
    assert [(each.recipient, each.match_index) for each in raft.take_replies()] == [("c", 2)]


def test_entries_of_a_term_are_written_only_after_the_term(three):
    raft = three.rafts["b"]
    newer = EntryBatch(3, [Run(count=1, term=3, log_time=0)], [command("other")])
    raft.step(append_entries("c", "b", term=3, prev=(2, 2), entries=newer), three.now)
    assert raft.take_unstable() is None
    raft.hard_state_saved(raft.unsaved_hard_state)
    assert raft.take_unstable().entries == newer


# Entries that wait for others


def batching():
    """The leader has just committed entry 3 with b. The answer of c came later."""
    cluster = cluster_of("a", "b", "c", commit_delay=0.01, batch_delay=0.01)
    cluster.run(0.02)
    cluster.now += 0.02
    cluster.propose("a", "first")
    cluster.settle()
    return cluster


def on_the_wire(cluster):
    return [(message.recipient, len(message.entries.payloads)) for message in cluster.wire]


def test_a_busy_follower_gets_the_entries_of_the_meantime_in_one_message():
    cluster = batching()
    for text in ("one", "two", "three"):
        cluster.propose("a", text)
    assert on_the_wire(cluster) == [("b", 1)]
    for _ in ("request", "answer"):
        cluster.deliver(cluster.wire.pop())
    assert on_the_wire(cluster) == [("b", 2)]


def test_a_read_on_a_spare_follower_does_not_wait_for_the_delay():
    cluster = batching()
    cluster.propose("a", "one")
    cluster.settle()
    follower = cluster.rafts["c"]
    assert follower.log.last_index < cluster.leader.commit_index
    cluster.do("c", lambda raft: raft.request_read(1, cluster.now))
    cluster.leader.step(cluster.wire.pop(), cluster.now)
    assert list(cluster.leader.take_ready(cluster.now).peers) == ["c"]
    assert cluster.leader.next_deadline("c") <= cluster.now


def test_a_spare_follower_takes_the_place_of_a_lost_one_after_one_delay():
    cluster = batching()
    cluster.crash("b")
    cluster.propose("a", "one")
    cluster.settle()
    assert (cluster.leader.commit_index, cluster.leader.next_deadline("c")) == (3, cluster.now + 0.01)
    cluster.run(0.01)
    cluster.propose("a", "two")
    cluster.settle()
    assert cluster.leader.commit_index == 5


def test_a_spare_follower_whose_callers_wait_gets_entries_at_once():
    cluster = batching()
    cluster.leader.expect_commit("c", 4)
    cluster.propose("a", "one")
    assert on_the_wire(cluster) == [("b", 1), ("c", 1)]


def test_a_commit_notice_is_not_acknowledged_and_postpones_no_heartbeat():
    cluster = batching()
    leader = cluster.leader
    heartbeat_sent_at = leader.progress["b"].last_sent_at
    cluster.sent.clear()
    cluster.run(0.02)
    [notice] = [message for message in cluster.sent if "b" in (message.sender, message.recipient)]
    assert notice.is_commit_notice
    assert cluster.rafts["b"].commit_index == leader.commit_index == 3
    assert leader.progress["b"].last_sent_at == heartbeat_sent_at
