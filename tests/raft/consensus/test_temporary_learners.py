"""Temporary learners join and leave by themselves, and never affect the voters (rule: temporary learners)."""

import pytest
from msgspec.structs import replace

from raftlog.exceptions.consensus import InvalidEntry
from raftlog.exceptions.proposals import ConfigurationChangeRefused, LeaderBusy
from raftlog.raft.consensus.append_entries import receive_append_entries
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.extension import Cause
from raftlog.raft.consensus.log_base import Transfer
from raftlog.raft.consensus.membership import ConcurrentChange
from raftlog.raft.consensus.messages import AppendEntries
from raftlog.raft.consensus.temporary_learners import REMOVED_AFTER, SILENT_AFTER
from tests.raft.consensus.cluster import SETTINGS, add_host, change, cluster_of, pulled, target

BATCH_INTERVAL = SETTINGS.election_timeout
SILENCE = SILENT_AFTER * SETTINGS.election_timeout
REMOVAL = REMOVED_AFTER * SETTINGS.election_timeout
STEP = 0.1  # seconds, for long runs


@pytest.fixture
def cluster():
    cluster = cluster_of(*"abc")
    cluster.apply("a")
    return cluster


def ask_to_join(cluster, node_id, cluster_id="c" * 32, port=1):
    if node_id not in cluster.disks:
        add_host(cluster, node_id)
        cluster.rafts[node_id].is_temporary = True
    server = Server(f"{node_id}:{port}", f"directory-{node_id}")
    cluster.do(cluster.leader.node_id, lambda raft: raft.request_join(node_id, server, cluster_id, cluster.now))


def join(cluster, node_id):
    ask_to_join(cluster, node_id)
    cluster.run(1, STEP)
    pulled(cluster, node_id)
    cluster.run(0.3, STEP)


def write(cluster):
    cluster.propose("a", "x")
    cluster.settle()
    cluster.apply("a")


def learners(cluster):
    return "".join(sorted(cluster.leader.configuration.temporary_learners))


def test_a_learner_starts_from_a_snapshot_although_the_leader_has_the_whole_log(cluster):
    write(cluster)
    applied = cluster.leader.last_applied
    join(cluster, "x")
    assert cluster.rafts["x"].commit_index == cluster.leader.log.last_index
    assert not cluster.rafts["x"].must_ask_to_join(cluster.now)
    batches = [each.entries for each in cluster.sent if isinstance(each, AppendEntries) and each.recipient == "x"]
    assert min(batch.first_index for batch in batches if batch.payloads) == applied + 1


def test_joins_and_removals_are_batched(cluster):
    for node_id in "wxyz":
        ask_to_join(cluster, node_id)
        cluster.settle()
    cluster.do("a", lambda raft: raft.request_leave("w", cluster.now))
    cluster.run(3 * BATCH_INTERVAL, STEP)
    history = [each for _, each in cluster.leader.log.configurations]
    assert ["".join(each.temporary_learners) for each in history] == ["", "w", "xyz"]
    assert all(each.permanent_part == target(*"abc") for each in history)


def test_learners_that_start_together_are_offered_one_snapshot(cluster):
    for node_id in "xy":
        ask_to_join(cluster, node_id)
        cluster.run(1, STEP)
        write(cluster)
    assert cluster.rafts["x"].wanted_snapshot.minimum_index == cluster.rafts["y"].wanted_snapshot.minimum_index


def test_a_silent_learner_is_removed_but_a_silent_permanent_member_is_not():
    cluster = cluster_of(*"abc", learners="d")
    cluster.apply("a")
    join(cluster, "x")
    for node_id in "cdx":
        cluster.crash(node_id)
    cluster.do("a", lambda raft: raft.request_leave("c", cluster.now))
    cluster.run(REMOVAL - 1, STEP)
    assert learners(cluster) == "x"
    cluster.run(2, STEP)
    assert cluster.leader.configuration == target(*"abc", learners="d")
    assert not cluster.leader.sends_to("x")


def test_a_new_leader_counts_the_silence_from_its_election(cluster):
    join(cluster, "x")
    cluster.crash("x")
    cluster.run(REMOVAL - 2, STEP)
    cluster.crash("a")
    cluster.elect("b")
    cluster.run(REMOVAL - 1, STEP)
    assert learners(cluster) == "x"
    cluster.run(2, STEP)
    assert learners(cluster) == ""


def test_fetching_a_snapshot_is_not_silence(cluster):
    ask_to_join(cluster, "x")
    cluster.run(REMOVAL + 2, STEP)
    assert cluster.rafts["x"].wanted_snapshot
    assert learners(cluster) == "x"


def test_a_silent_learner_does_not_hold_back_compaction(cluster):
    ask_to_join(cluster, "x")
    cluster.rafts["x"].transfer = Transfer(is_busy=True)
    cluster.run(1, STEP)
    write(cluster)
    assert cluster.leader.compaction_floor(cluster.now) < cluster.leader.last_applied
    cluster.crash("x")
    cluster.run(SILENCE + STEP, STEP)
    assert cluster.leader.compaction_floor(cluster.now) == cluster.leader.last_applied


def test_a_removed_learner_joins_again_and_continues_its_log(cluster):
    join(cluster, "x")
    cluster.partition("abc", "x")
    cluster.run(REMOVAL + 1, STEP)
    write(cluster)
    cluster.heal()
    learner = cluster.rafts["x"]
    assert learners(cluster) == ""
    assert learner.must_ask_to_join(cluster.now)
    ask_to_join(cluster, "x")
    cluster.run(1, STEP)
    assert learner.commit_index == cluster.leader.log.last_index
    assert not learner.is_removed


def test_a_learners_own_pause_does_not_delay_its_request_to_join_again(cluster):
    join(cluster, "x")
    learner = cluster.rafts["x"]
    learner.observe_delay(Cause.PAUSE, REMOVAL, cluster.now)
    cluster.run(0.3, STEP)  # like the heartbeats that have waited in its socket since before its removal
    assert learner.must_ask_to_join(cluster.now + SETTINGS.election_timeout + STEP)


def test_a_learner_joins_no_other_cluster_and_takes_no_members_name(cluster):
    with pytest.raises(ConfigurationChangeRefused, match="belongs to cluster d"):
        ask_to_join(cluster, "x", cluster_id="d" * 32)
    with pytest.raises(ConfigurationChangeRefused, match="permanent member"):
        ask_to_join(cluster, "b")


def test_a_learner_gets_another_address_only_once_the_old_one_is_silent(cluster):
    join(cluster, "x")
    with pytest.raises(LeaderBusy, match="still responds at x:1"):
        ask_to_join(cluster, "x", port=2)
    cluster.crash("x")
    cluster.run(SILENCE + STEP, STEP)
    ask_to_join(cluster, "x", port=2)
    assert cluster.leader.configuration.temporary_learners["x"].address == "x:2"


def test_a_learner_that_asks_from_its_recorded_address_cancels_a_waiting_move(cluster):
    join(cluster, "x")
    cluster.crash("x")
    cluster.run(SILENCE + STEP, STEP)
    ask_to_join(cluster, "y")  # the following requests must wait for the next batch
    ask_to_join(cluster, "x", port=2)
    ask_to_join(cluster, "x", port=1)
    cluster.run(2 * BATCH_INTERVAL, STEP)
    assert cluster.leader.configuration.temporary_learners["x"].address == "x:1"


def test_a_learner_cannot_be_promoted(cluster):
    join(cluster, "x")
    for wanted in (target(*"abcx"), target(*"abc", learners="x")):
        with pytest.raises(ConfigurationChangeRefused, match="x is a temporary learner"):
            change(cluster, wanted)
    with pytest.raises(InvalidEntry, match="both temporary learners and permanent members"):
        Configuration("", {"x": Server("")}, ("x",), temporary_learners={"x": Server("")}).check()


def test_learners_exchange_no_messages_with_each_other(cluster):
    join(cluster, "x")
    join(cluster, "y")
    assert cluster.rafts["x"].sends_to("b")
    assert not cluster.rafts["x"].sends_to("y")


def test_joins_wait_for_a_change_of_voters_which_keeps_the_learners(cluster):
    join(cluster, "x")
    change(cluster, target(*"abcd"))
    ask_to_join(cluster, "y")
    cluster.run(4 * BATCH_INTERVAL, STEP)
    assert learners(cluster) == "x"
    add_host(cluster, "d")
    cluster.run(4 * BATCH_INTERVAL, STEP)
    assert cluster.leader.configuration.permanent_part == target(*"abcd")
    assert learners(cluster) == "xy"


def test_the_next_batch_yields_to_a_change_that_an_uncommitted_one_has_delayed(cluster):
    based_on = cluster.leader.configuration_index
    ask_to_join(cluster, "x")
    ask_to_join(cluster, "y")
    with pytest.raises(ConcurrentChange, match="not committed yet"):
        change(cluster, target(*"ab"), based_on)
    cluster.run(1.5 * BATCH_INTERVAL, STEP)
    change(cluster, target(*"ab"), based_on)
    assert cluster.leader.configuration.is_joint
    assert learners(cluster) == "x"


def pulling_across_an_election(cluster, *, is_reported=True, is_compacted=False):
    """x begins to pull a snapshot from a. After another write, b takes over. Returns the snapshot."""
    ask_to_join(cluster, "x")
    cluster.run(1, STEP)
    snapshot = cluster.snapshot("a")
    if is_reported:
        cluster.rafts["x"].transfer = Transfer(snapshot.index, is_busy=True)
    write(cluster)
    cluster.run(0.3, STEP)
    cluster.apply("b")
    if is_compacted:
        cluster.compact("b")
    cluster.do("a", lambda raft: raft.transfer_leadership("b", cluster.now))
    cluster.run(1, STEP)
    assert cluster.rafts["x"].wanted_snapshot.peer == "b"
    return snapshot


@pytest.mark.parametrize("is_reported", [True, False])
def test_a_new_leader_continues_from_the_snapshot_of_its_predecessor(cluster, is_reported):
    snapshot = pulling_across_an_election(cluster, is_reported=is_reported)
    learner = cluster.rafts["x"]
    assert learner.wanted_snapshot.resumable_index <= snapshot.index
    cluster.restore("x", snapshot)
    cluster.run(0.5, STEP)
    assert learner.wanted_snapshot is None
    assert learner.commit_index == cluster.leader.log.last_index


def test_a_new_leader_keeps_its_log_for_the_snapshot_of_its_predecessor(cluster):
    snapshot = pulling_across_an_election(cluster)
    assert cluster.compact("b") == snapshot.index < cluster.leader.last_applied


def test_a_snapshot_from_before_the_log_of_the_new_leader_is_useless(cluster):
    snapshot = pulling_across_an_election(cluster, is_compacted=True)
    cluster.restore("x", snapshot)
    cluster.run(0.5, STEP)
    assert cluster.rafts["x"].wanted_snapshot.resumable_index > snapshot.index


def test_a_heartbeat_at_the_start_of_the_log_withdraws_no_offer(cluster):
    ask_to_join(cluster, "x")
    cluster.run(1, STEP)
    empty = next(
        each for each in reversed(cluster.sent) if isinstance(each, AppendEntries) and not each.entries.payloads
    )
    heartbeat = replace(
        empty,
        recipient="x",
        recipient_incarnation="directory-x",
        prev_log_index=0,
        prev_log_term=0,
        entries=replace(empty.entries, first_index=1),
    )
    receive_append_entries(cluster.rafts["x"], heartbeat, cluster.now)
    assert cluster.rafts["x"].wanted_snapshot
