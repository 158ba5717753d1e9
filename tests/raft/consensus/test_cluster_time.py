"""Every server's estimate of the cluster's present time."""

import pytest

from raftlog.raft.consensus import cluster_time
from tests.raft.consensus.clocks import DECADE, HOUR, SECOND, set_clock, true_time, with_clocks


def led_by_a(**errors):
    cluster = with_clocks({"a": 0, "b": 0, "c": 0} | errors)
    cluster.elect("a")
    cluster.run(1.0)
    return cluster


def estimate(cluster, node_id):
    return cluster.rafts[node_id].estimate_cluster_time(cluster.now)


@pytest.mark.parametrize("wrong", ["a", "b"])
@pytest.mark.parametrize("error", [DECADE, -HOUR])
def test_one_wrong_clock_moves_no_estimate(wrong, error):
    cluster = led_by_a(**{wrong: error})
    for _ in range(2):
        for node_id in "abc":
            assert estimate(cluster, node_id) == pytest.approx(true_time(cluster), abs=SECOND / 2)
        cluster.now += 600  # without any message


def test_a_restarted_server_has_no_estimate_until_it_hears_from_the_leader():
    cluster = led_by_a()
    cluster.restart("b")
    set_clock(cluster, "b", DECADE)
    assert estimate(cluster, "b") == 0
    cluster.run(1.0)
    assert estimate(cluster, "b") == pytest.approx(true_time(cluster), abs=SECOND / 2)


def test_the_estimate_follows_log_time_that_is_ahead_until_it_is_set_back():
    cluster = led_by_a(a=HOUR, b=HOUR, c=HOUR)
    cluster.do("a", lambda raft: raft.propose([b"\x03" + bytes(32)], raft.next_log_time(cluster.now), cluster.now))
    with_clocks({"a": 0, "b": 0, "c": 0}, cluster).run(1.0)
    assert estimate(cluster, "b") == pytest.approx(true_time(cluster) + HOUR, abs=2 * SECOND)
    cluster.do(cluster.leader.node_id, lambda raft: raft.set_log_time_back(cluster.now))
    cluster.run(1.0)
    assert estimate(cluster, "b") == pytest.approx(true_time(cluster), abs=SECOND)


def test_a_slow_heartbeat_does_not_set_the_estimate_back():
    cluster = led_by_a()
    before = estimate(cluster, "b")
    cluster_time.record(cluster.rafts["b"], before - SECOND, cluster.now)
    assert estimate(cluster, "b") == before
