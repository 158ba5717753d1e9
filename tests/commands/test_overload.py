"""After the leader's queue has refused a command, the caller's process refuses it by itself for a moment."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from django.db import transaction

from raftlog.client import waits
from raftlog.client.waits import ReportWaits
from raftlog.commands import overload
from raftlog.exceptions import InsideTransaction, OutcomeUnknown, Overloaded
from raftlog.node.requests import NodeRequests
from raftlog.raft.consensus.entries import format_proposal_id
from raftlog.raft.server.commands import call_queue
from tests.apply.warehouse.commands import add_item

TIMEOUT = 30


@pytest.fixture
def paused(raft_cluster, declare, monkeypatch):
    """A command that the leader has just refused, although its queue is empty again. The pause's clock stands still."""
    time = SimpleNamespace(now=0.0)
    monkeypatch.setattr(overload, "clock", SimpleNamespace(monotonic=lambda: time.now))
    monkeypatch.setattr(call_queue, "MAX_WAIT_SHARE", 0.0)
    node = raft_cluster(nodes=1)._nodes["a"]._node
    has_begun, may_end = threading.Event(), threading.Event()

    def report(is_slow: bool = False) -> str:
        if is_slow:
            has_begun.set()
            assert may_end.wait(60)
        return "done"

    command = declare(report, name="shop.report")
    for _ in range(3):
        command.propose()
    with ThreadPoolExecutor(1) as pool:
        try:
            pool.submit(command.propose, is_slow=True)
            assert has_begun.wait(60)
            with pytest.raises(Overloaded) as refused:
                command.using(timeout=TIMEOUT).propose()
        finally:
            may_end.set()
    return SimpleNamespace(command=command, time=time, node=node, refusal=refused.value)


def test_the_refusal_names_a_pause_for_which_the_process_does_not_ask_the_leader(paused):
    assert paused.refusal.retry_after == call_queue.MAX_PAUSE
    assert str(paused.refusal).endswith("try again in 0.5 s")
    paused.time.now = 0.4
    with pytest.raises(Overloaded, match=r"'shop\.report'") as refused:
        paused.command.propose()
    assert refused.value.retry_after == pytest.approx(0.1)
    paused.time.now = 0.5
    assert paused.command.propose() == "done"


def test_another_command_and_a_longer_timeout_still_reach_the_leader(paused):
    assert add_item.propose(name="tea") == 1
    assert paused.command.using(timeout=TIMEOUT + 1).propose() == "done"


def test_a_pause_does_not_hide_a_call_inside_a_transaction(paused):
    with transaction.atomic(), pytest.raises(InsideTransaction):
        paused.command.propose()


def test_a_retry_is_never_told_that_nothing_was_done(paused):
    with pytest.raises(OutcomeUnknown):
        paused.command.using(proposal_id=format_proposal_id(bytes(range(24)))).propose()


def test_a_task_that_retries_at_once_lets_other_tasks_run(paused):
    async def end_pause():
        paused.time.now = 1.0

    async def retry():
        other = asyncio.create_task(end_pause())
        with pytest.raises(Overloaded):
            await paused.command.apropose()
        assert other.done()

    asyncio.run(retry())


def test_the_metrics_count_the_refusals_of_a_process(paused, monkeypatch):
    monkeypatch.setattr(waits, "reporter", waits.Reporter())
    waits.reporter.send = lambda report: paused.node.activity.receive(ReportWaits(report))
    for _ in range(2):
        with pytest.raises(Overloaded):
            paused.command.propose()
    waits.reporter.report()
    assert {
        'raftlog_local_refusals_total{command="shop.report"} 2.0',
        'raftlog_calls_total{command="shop.report",outcome="refused"} 1.0',
    } <= set(NodeRequests(paused.node).metrics({}).splitlines())
