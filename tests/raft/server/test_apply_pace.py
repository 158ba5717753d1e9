"""Entries without a waiting caller are batched. A caller waits for nothing but its own entry."""

import queue

import pytest

from raftlog.raft.server import apply_pace
from raftlog.raft.server.apply_pace import NOW, WITHOUT_CALLERS, ApplyPace
from raftlog.utils import clock
from tests.raft.consensus.cluster import cluster_of
from tests.raft.server.cluster import RecordingMachine, ServerCluster

ENDED = 100.0


def pace(max_entries=256):
    found = ApplyPace()
    found.max_entries = max_entries
    found.ended_at = ENDED
    return found


@pytest.mark.parametrize(
    ("count", "is_awaited", "due_at"),
    [
        (1, False, ENDED + WITHOUT_CALLERS),
        (255, False, ENDED + WITHOUT_CALLERS),
        (256, False, NOW),  # a whole batch
        (1, True, NOW),  # a proposal, a read at an index, a write lock
    ],
)
def test_entries_are_due_at_once_if_a_caller_waits(count, is_awaited, due_at):
    assert pace().due_at(count, is_awaited=is_awaited) == due_at


def test_the_first_entries_are_due_at_once_and_so_are_all_if_batching_saves_nothing():
    fresh = ApplyPace()
    fresh.max_entries = 256
    assert fresh.due_at(1, is_awaited=False) == NOW
    assert pace(max_entries=0).due_at(1, is_awaited=False) == NOW


def test_an_eager_node_never_batches():
    eager = pace()
    eager.is_eager = True
    assert eager.due_at(1, is_awaited=False) == NOW


class BatchingMachine(RecordingMachine):
    max_entries = 256
    collects_batches = True

    def __init__(self):
        super().__init__()
        self.batches = 0

    def apply(self, batch):
        self.batches += 1
        return super().apply(batch)


class BatchingCluster(ServerCluster):
    def make_machine(self, node_id):
        return BatchingMachine()


@pytest.mark.slow
def test_followers_batch_and_the_callers_node_answers_at_once(monkeypatch):
    monkeypatch.setattr(apply_pace, "WITHOUT_CALLERS", 0.2)
    # A pause on a busy machine must not cause an election, because the new term's no-op would be another batch.
    monkeypatch.setattr("tests.raft.server.cluster.ELECTION_TIMEOUT", 3.0)
    with BatchingCluster(3) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        cluster.propose(leader, cluster.payloads(1))  # the election's entries are applied before this one
        before = {node_id: machine.batches for node_id, machine in cluster.machines.items()}
        began = clock.monotonic()
        for payload in cluster.payloads(40):
            cluster.propose(leader, [payload])
        took = clock.monotonic() - began
        assert cluster.machines[leader].batches - before[leader] == 40
        assert cluster.machines[follower].batches - before[follower] <= took / 0.2 + 2
        [payload] = cluster.payloads(1)
        cluster.propose(follower, [payload])
        assert payload in cluster.machines[follower].applied
        machines = cluster.machines.values()
        cluster.wait(lambda: len({len(machine.applied) for machine in machines}) == 1, "all apply everything")


def test_a_read_at_an_index_does_not_wait_for_a_batch(monkeypatch):
    monkeypatch.setattr(apply_pace, "WITHOUT_CALLERS", 3600.0)
    with BatchingCluster(3) as cluster:
        leader, follower = cluster.leader(), cluster.followers()[0]
        for payload in cluster.payloads(5):
            cluster.propose(leader, [payload])
        index = cluster.machines[leader].last_applied
        answered = queue.SimpleQueue()
        cluster.servers[follower].state.read(clock.monotonic() + 10, lambda *answer: answered.put(answer))
        read_index, reason = answered.get(timeout=20)
        assert not reason
        assert cluster.machines[follower].last_applied >= read_index >= index


def test_entries_are_due_at_once_while_the_change_feed_is_read():
    followed = pace()
    followed.feed_is_read_until = ENDED + 1
    assert followed.due_at(1, is_awaited=False) == NOW
    followed.ended(ENDED + 2)
    assert followed.due_at(1, is_awaited=False) == ENDED + 2 + WITHOUT_CALLERS


def test_an_urgent_entry_counts_until_it_is_applied():
    cluster = cluster_of("a")
    index = cluster.propose("a", "plain", "urgent", "plain").index
    pace, log = ApplyPace(), cluster.leader.log
    pace.is_urgent = lambda payload: b"urgent" in payload
    found = [pace.has_urgent(log, index + after, index + up_to) for after, up_to in ((-1, 0), (-1, 1), (0, 2), (1, 2))]
    assert found == [False, True, True, False]
