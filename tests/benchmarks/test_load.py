"""Clients in threads of this process count only what was applied."""

import pytest

from benchmarks import load
from raftlog.exceptions import RaftlogError
from raftlog.raft.consensus.entries import HEADER_BYTES, KEY, client_header
from raftlog.raft.server.ports import APPLIED, UNKNOWN, Outcome


class Node:
    """A proposer that applies at once. From payload number `fail_at` on it does not know the outcome."""

    def __init__(self, fail_at=0):
        self.payloads = []
        self.fail_at = fail_at

    def propose(self, payloads, timeout, done):
        self.payloads += payloads
        failed = self.fail_at and len(self.payloads) >= self.fail_at
        done(
            [
                Outcome(key=payload[KEY], status=UNKNOWN if failed else APPLIED, index=1, result=b"")
                for payload in payloads
            ]
        )


@pytest.fixture
def ticking(monkeypatch):
    """A clock that advances by 0.01 s each time it is read."""
    now = [0.0]

    def monotonic():
        now[0] += 0.01
        return now[0]

    monkeypatch.setattr(load.clock, "monotonic", monotonic)


def test_a_blocking_client_proposes_one_after_the_other_until_the_time_is_over(ticking):
    node = Node()
    measured = load.run_blocking([load.one_by_one(node, value_bytes=7)], 1.0)
    assert measured.count == len(node.payloads) - 1 == len(measured.latencies) > 10  # the first is a warm-up
    headers = [client_header(payload) for payload in node.payloads]
    assert [header.sequence for header in headers] == list(range(1, len(headers) + 1))
    assert len(node.payloads[0]) == HEADER_BYTES + 7


def test_a_pipelined_client_waits_for_every_answer(ticking):
    node = Node()
    measured = load.run_pipelined(node, seconds=1.0, value_bytes=100, window=64, batch=16)
    assert measured.count == len(node.payloads) > 64
    assert measured.count % 16 == 0


def test_a_proposal_that_was_not_applied_fails_the_benchmark(ticking):
    with pytest.raises(RaftlogError, match=f"status {UNKNOWN}"):
        load.run_blocking([load.one_by_one(Node(fail_at=5), value_bytes=100)], 1.0)
    with pytest.raises(RaftlogError, match=f"status {UNKNOWN}"):
        load.run_pipelined(Node(fail_at=100), seconds=1.0, value_bytes=100, window=64, batch=16)


def test_quantiles_are_milliseconds_of_all_clients_together():
    measured = load.Measured(count=4, seconds=2.0, latencies=[0.001, 0.1, 0.002, 0.003])
    assert (measured.per_second, measured.ms(0.5), measured.ms(0.99)) == (2.0, 3.0, 100.0)
    assert load.Measured(count=4, seconds=2.0).ms(0.5) is None
