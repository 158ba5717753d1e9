"""Linearizable reads that wait on a node: how each ends."""

import pytest

from raftlog.raft.coordinator.reads import RETRY_INTERVAL, Reads


class FakeRaft:
    def __init__(self):
        self.last_applied = self.commit_index = 10
        self.lacks_database = False
        self.asked = []

    def request_read(self, request_id, now, accepts_lease):
        self.asked.append(request_id)


@pytest.fixture
def raft():
    return FakeRaft()


@pytest.fixture
def reads(raft):
    return Reads(raft)


def done(index, reason):
    """Reads returns this function to its caller, and never calls it."""


def test_a_read_whose_index_is_not_applied_ends_at_its_deadline(reads):
    reads.request(5.0, done, 1.0)
    reads.request(3.0, done, 1.0)
    assert reads.confirmed([(1, 12), (2, 11)], 2.0) == []
    assert reads.next_deadline == 3.0
    [(_, index, reason)] = reads.expire(3.0)
    assert (index, "entry 10" in reason) == (0, True)
    assert reads.next_deadline == 5.0


def test_a_read_whose_index_is_applied_in_time_is_answered(reads, raft):
    reads.request(5.0, done, 1.0)
    reads.confirmed([(1, 12)], 2.0)
    raft.last_applied = raft.commit_index = 12
    assert reads.applied() == [(done, 12, "")]
    assert reads.next_deadline == float("inf")
    assert reads.expire(9.0) == []


def test_a_refused_read_is_asked_again(reads, raft):
    reads.request(5.0, done, 1.0)
    reads.confirmed([(1, 0)], 1.5)  # index 0 is a refusal: the read is asked again
    assert reads.expire(1.5 + RETRY_INTERVAL) == []
    assert raft.asked == [1, 2]
    assert reads.confirmed([(2, 10)], 2.0) == [(done, 10, "")]
