"""An overloaded command is refused alone, and the leader's status and metrics name it."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftlog.exceptions import Overloaded
from raftlog.node.requests import NodeRequests
from raftlog.node.worker import dispatcher
from raftlog.raft.server.commands import call_queue
from tests.apply.warehouse.commands import add_item
from tests.commands.conftest import declare
from tests.waiting import wait_until

__all__ = ["declare"]


def test_the_command_that_fills_the_queue_is_refused_and_named(raft_cluster, declare, monkeypatch):
    monkeypatch.setattr(call_queue, "MAX_WAIT_SHARE", 0.0)
    monkeypatch.setattr(dispatcher, "LONG_WAIT", 0.01)
    node = raft_cluster(nodes=1)._nodes["a"]._node
    has_begun, may_end = threading.Event(), threading.Event()

    def report(waits: bool):
        if not waits:
            raise LookupError
        has_begun.set()
        assert may_end.wait(60)

    command = declare(report, name="shop.report", raises=[LookupError])
    for _ in range(3):
        with pytest.raises(LookupError):
            command.propose(waits=False)
    with ThreadPoolExecutor(2) as pool:
        try:
            running = pool.submit(command.propose, waits=True)
            assert has_begun.wait(60)
            with pytest.raises(Overloaded, match=r"'shop\.report'"):
                command.propose(waits=False)
            other = pool.submit(add_item.propose, name="tea")
            wait_until(lambda: "has 1 of the 2 queued calls" in str(node.status().warnings))
            assert "'shop.report' fills the queue" in node.status().warnings[0].text
            metrics = NodeRequests(node).metrics({}).splitlines()
        finally:
            may_end.set()
    assert (running.result(), other.result()) == (None, 1)
    assert {
        "raftlog_call_queue_length 2.0",
        'raftlog_calls_total{command="shop.report",outcome="failed"} 3.0',
        'raftlog_calls_total{command="shop.report",outcome="refused"} 1.0',
        'raftlog_call_duration_seconds_count{command="shop.report"} 3.0',
    } <= set(metrics)
