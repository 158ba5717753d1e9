"""A follower that delays commits loses its read lease for minutes, and a healthy one keeps it (rule: slow holders)."""

import heapq
import itertools
import random
from dataclasses import replace

import pytest

from raftlog.raft.consensus.events import LeaseWithheld
from raftlog.raft.consensus.messages import AppendEntriesResponse
from raftlog.raft.consensus.read_leases import follower_lease_state, holds_lease
from raftlog.raft.consensus.state import LeaseState
from tests.raft.consensus.cluster import SETTINGS, ConsensusCluster

pytestmark = pytest.mark.long("integration")

# A short back-off, so that a test covers several of them.
BACKOFF = 10.0
LEASES = replace(SETTINGS, read_lease=True, batch_delay=0.01, election_timeout=2.0, lease_backoff=BACKOFF)


class DelayedCluster(ConsensusCluster):
    """a leads, and every host wants a lease. The responses of b and c take `round_trips` seconds, and stay in order."""

    def __init__(self, **round_trips):
        self.round_trips, self.frozen_until, self.jitter = {}, 0.0, 0.0
        self._delayed, self._numbers, self._last_arrival = [], itertools.count(), {"b": 0.0, "c": 0.0}
        super().__init__("a", "b", "c", formed=True, settings=LEASES)
        self.now += LEASES.vote_hold
        self.elect("a")
        self.round_trips = {"b": 0.001, "c": 0.001} | round_trips
        self._random = random.Random(1)
        for node_id in "abc":
            self.do(node_id, lambda raft: raft.want_lease(True))
        self.wait(1.0)

    def check(self, node_id):
        """The invariants compare whole logs, which takes too long for these. test_read_leases.py checks them."""

    def deliver(self, message):
        if not (self.round_trips and isinstance(message, AppendEntriesResponse)):
            return super().deliver(message)
        sender = message.sender
        sent_at = max(self.now, self.frozen_until) if sender == "c" else self.now
        arrival = sent_at + self.round_trips[sender] * (1 + self.jitter * self._random.random())
        arrival = self._last_arrival[sender] = max(arrival, self._last_arrival[sender])
        return heapq.heappush(self._delayed, (arrival, next(self._numbers), message))

    def _advance(self, limit):
        """Move the clock to the next event, or to `limit`."""
        leader = self.rafts["a"]
        deadlines = [limit, leader.change_deadline, leader.next_deadline("b"), leader.next_deadline("c")]
        self.now = max(self.now + 1e-6, min(deadlines + [arrival for arrival, _, _ in self._delayed[:1]]))
        while self._delayed and self._delayed[0][0] <= self.now:
            self.deliver_anyway(heapq.heappop(self._delayed)[2])
        self.do("a", lambda raft: raft.tick(self.now))
        self.settle()

    def wait(self, seconds):
        end = self.now + seconds
        while self.now < end:
            self._advance(end)

    def commit(self):
        """Return the seconds that a new entry takes to commit."""
        began_at, index = self.now, self.propose("a", "x").index
        self.settle()
        while self.rafts["a"].commit_index < index:
            self._advance(self.now + 0.1)
        return self.now - began_at

    def write(self, seconds, pause=0.05):
        """Commit one entry after the other, and return their latencies."""
        end, latencies = self.now + seconds, []
        while self.now < end:
            latencies.append(self.commit())
            self.wait(pause)
        return latencies

    def freeze_c(self, seconds):
        self.frozen_until = self.now + seconds

    @property
    def holders(self):
        return "".join(node_id for node_id, raft in self.rafts.items() if holds_lease(raft, self.now))

    @property
    def withheld(self):
        return [(each.node_id, each.seconds) for each in self.events["a"] if isinstance(each, LeaseWithheld)]


@pytest.mark.parametrize(("stall", "waits"), [(0.7, 2), (0.1, 3), (0.2, 2), (5.0, 2)])
def test_a_follower_that_stalls_repeatedly_delays_few_commits_however_long_that_continues(stall, waits):
    cluster, latencies = DelayedCluster(), []
    for _ in range(10):
        cluster.freeze_c(stall)
        latencies += cluster.write(stall + 3.0)
    assert sum(latency > 0.05 for latency in latencies) == waits
    assert cluster.withheld == [("c", BACKOFF)]
    assert cluster.holders == "ab"
    assert follower_lease_state(cluster.rafts["a"], "c", cluster.now) is LeaseState.SLOW


def test_a_single_stall_costs_no_lease():
    cluster = DelayedCluster()
    cluster.freeze_c(5.0)
    cluster.write(6.0)
    assert (cluster.holders, cluster.withheld) == ("abc", [])


def test_short_stalls_that_are_minutes_apart_cost_no_lease():
    cluster = DelayedCluster()
    for _ in range(4):
        cluster.freeze_c(0.15)
        assert cluster.commit() > 0.1
        cluster.wait(75)
    assert (cluster.holders, cluster.withheld) == ("abc", [])


def test_a_follower_that_is_always_a_little_slow_loses_its_lease_until_it_has_recovered():
    cluster = DelayedCluster(c=0.019)
    assert sum(latency > 0.01 for latency in cluster.write(2.5 * BACKOFF, pause=0.02)) < 60
    assert cluster.withheld == [("c", BACKOFF)]
    cluster.round_trips["c"] = 0.001
    cluster.write(BACKOFF - 1)
    assert cluster.holders == "ab"
    cluster.write(2)
    assert cluster.holders == "abc"


def test_a_follower_that_has_only_stalled_needs_no_better_average_than_a_holder():
    cluster = DelayedCluster(c=0.005)
    for _ in range(2):
        cluster.freeze_c(0.7)
        cluster.write(1.0)
    assert cluster.holders == "ab"
    cluster.write(BACKOFF + 2, pause=0.011)
    assert cluster.holders == "abc"


def test_the_backoff_doubles_after_a_relapse_and_is_reset_after_a_long_recovery():
    cluster = DelayedCluster()
    for recovery in (BACKOFF + 2, 7 * BACKOFF, 0):
        while "c" in cluster.holders:
            cluster.freeze_c(0.2)
            cluster.write(1.0)
        cluster.wait(recovery)
    assert [seconds for _, seconds in cluster.withheld] == [BACKOFF, 2 * BACKOFF, BACKOFF]


def test_entries_that_the_leader_holds_back_are_not_the_followers_delay():
    cluster = DelayedCluster(c=0.002)
    while "c" in cluster.holders:
        cluster.freeze_c(0.2)
        cluster.write(1.0)
    cluster.write(BACKOFF + 1, pause=0.004)
    assert cluster.holders == "abc"


@pytest.mark.parametrize(
    ("b", "c", "holders"),
    [
        (0.001, 0.0065, None),  # at the limit, so either answer is right
        (0.04, 0.07, "abc"),
        (0.001, 0.003, "abc"),
        (0.001, 0.012, "ab"),
        (0.008, 0.021, None),
        (0.001, 0.08, "ab"),
        (0.02, 0.044, None),
    ],
)
def test_healthy_hosts_at_different_distances_do_not_flap(b, c, holders):
    cluster = DelayedCluster(b=b, c=c)
    cluster.jitter = 0.3
    cluster.write(4 * BACKOFF, pause=0.02)
    assert cluster.withheld in ([], [("c", BACKOFF)])
    assert cluster.holders == ("ab" if cluster.withheld else "abc")
    assert holders in (None, cluster.holders)


def test_a_holder_keeps_its_lease_if_the_majority_is_slow_too():
    cluster = DelayedCluster(b=0.06, c=0.11)
    cluster.write(20)
    assert (cluster.holders, cluster.withheld) == ("abc", [])
