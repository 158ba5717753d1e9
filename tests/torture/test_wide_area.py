"""Proxies delay the messages between three nodes. The default settings work over such distances."""

import queue
import random
import signal

import pytest

from benchmarks.load import payload_maker
from raftlog.raft.server.ports import APPLIED, Outcome
from raftlog.testing.processes import NodeProcess, ProcessCluster, free_ports, node_names
from tests.torture.wide_area import Link, Schedule, WideAreaNetwork, links_between


def test_a_piece_arrives_after_the_delay_and_after_the_line_was_free() -> None:
    schedule = Schedule(Link(delay=0.1, rate=1000), random.Random(1))  # 100 bytes take 0.1 s on the line
    assert schedule.arrival(100, now=5.0) == pytest.approx(5.2)
    assert schedule.arrival(100, now=5.0) == pytest.approx(5.3)
    assert schedule.arrival(100, now=9.0) == pytest.approx(9.2)


def test_what_follows_a_loss_waits_until_it_was_sent_again() -> None:
    schedule = Schedule(Link(delay=0.1, loss=1.0), random.Random(1))
    assert schedule.arrival(1, now=0.0) == pytest.approx(0.1 + 0.4)  # two round trips later
    kept = Schedule(Link(delay=0.1), random.Random(1))
    assert kept.arrival(1, now=0.0) == pytest.approx(0.1)


def test_jitter_never_reorders() -> None:
    schedule = Schedule(Link(delay=0.1, jitter=0.5), random.Random(1))
    arrivals = [schedule.arrival(1, now=n / 1000) for n in range(200)]
    assert arrivals == sorted(arrivals)
    assert arrivals[0] < arrivals[-1]


def test_a_long_message_is_lost_more_often_since_each_segment_may_be_lost() -> None:
    rng = random.Random(1)
    link = Link(delay=0.1, loss=0.01)
    small = sum(link.loses(100, rng) for _ in range(2000))
    large = sum(link.loses(100 * 1460, rng) for _ in range(2000))
    assert 5 <= small <= 50
    assert 1100 <= large <= 1450  # 1 - 0.99 ** 100 = 0.63


@pytest.mark.long("scenarios")
def test_the_default_settings_work_with_150_ms_between_nodes(tmp_path, settings) -> None:
    """No other node is elected while the leader lives. After its death, another one is."""
    names = node_names(3)
    far = {frozenset((a, b)): 0.15 for a in names for b in names if a != b}
    network = WideAreaNetwork(names, free_ports(2 * len(names)), links_between(names, far, jitter=0.01, loss=0.01))
    options = {"MEMBERS": network.members}
    try:
        with ProcessCluster(
            3,
            tmp_path,
            settings_module="benchmarks.log_only.settings",
            options=options,
            node_options=network.node_options(),
        ) as cluster:
            assert next(iter(cluster)).settings.election_timeout == 0.5
            cluster.start()
            cluster.wait_all_applied(30)
            leader = cluster.wait_for_leader(30)
            term = cluster[leader].status()["current_term"]
            for _ in range(3):
                assert write(cluster[leader]) == APPLIED
            assert cluster[leader].status()["current_term"] == term
            cluster[leader].send_signal(signal.SIGKILL)
            successor = cluster.wait_for_leader(30, other_than=[leader])
            assert write(cluster[successor]) == APPLIED
    finally:
        network.close()


def write(node: NodeProcess) -> int:
    answers: queue.SimpleQueue[list[Outcome]] = queue.SimpleQueue()
    node.client().propose([payload_maker(100)()], 30, answers.put)
    return answers.get(timeout=40)[0].status
