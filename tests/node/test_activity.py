"""The node's explanation of a long wait."""

from unittest.mock import MagicMock

import pytest

from raftlog.client.waits import Activity, ProcessReport, ReportWaits, WaitEvent
from raftlog.node.activity import COMMITTING, ActivityMonitor
from raftlog.operations.status.activity import NodeActivity
from raftlog.raft.coordinator.claims import Claims
from raftlog.raft.coordinator.messages import CoordinatorResponse
from raftlog.raft.server.apply_pace import NOW, ApplyPace
from raftlog.utils import clock

HOLDER = "GET /write/ (node b) has held its transaction's locks for 4.0 s"


def cause_after(*explanations):
    monitor = ActivityMonitor(MagicMock(), MagicMock(), "default")
    monitor._delay = lambda: (None, "")
    monitor._explain = MagicMock(side_effect=[[(WaitEvent.LOCK, each)] for each in explanations])
    monitor.wait_for_work = MagicMock(side_effect=[*(True for _ in explanations), False])
    monitor.stopping.set()
    request = ReportWaits(ProcessReport("shell", [Activity(WaitEvent.PRIMARY, "shell", 1.0, id=1)], {}, {}, {}))
    monitor.receive(request)
    monitor._main(lambda status: None)
    return monitor.receive(request)[1][1]


def test_the_holder_of_a_lock_is_still_named_once_it_commits():
    assert cause_after(HOLDER, COMMITTING) == HOLDER


def test_a_holder_that_was_never_seen_is_described():
    assert cause_after(COMMITTING) == COMMITTING
    assert cause_after(COMMITTING, HOLDER) == HOLDER


def test_processes_with_the_same_pid_in_two_containers_are_both_listed():
    monitor = ActivityMonitor(MagicMock(), MagicMock(), "default")
    monitor._delay = lambda: (None, "")
    for namespace in (1, 2):
        waits = [Activity(WaitEvent.LOCK, "celery", 1.0, id=1)]
        monitor.receive(ReportWaits(ProcessReport("celery (process 1)", waits, {}, {}, {}, pid_namespace=namespace)))
    assert len(monitor._current()) == 2


@pytest.mark.parametrize("has_read_feed", [False, True])
def test_a_node_applies_entries_at_once_while_a_process_reads_the_change_feed(has_read_feed):
    service = MagicMock()
    pace = service.state.apply_pace = ApplyPace()
    pace.max_entries, pace.ended_at = 256, clock.monotonic()
    report = ProcessReport("shell", [], {}, {}, {}, has_read_feed)
    ActivityMonitor(service, MagicMock(), "default").receive(ReportWaits(report))
    assert (pace.due_at(1, is_awaited=False) == NOW) is has_read_feed


@pytest.mark.parametrize(
    ("event", "age", "requests"), [(WaitEvent.LOCK, 0.0, 0), (WaitEvent.LOCK, 60.0, 2), (WaitEvent.COMMIT, 0.0, 2)]
)
def test_a_queue_for_the_write_lock_is_explained_without_asking_other_hosts(event, age, requests):
    service, ask = MagicMock(), MagicMock(return_value=NodeActivity(""))
    service.state.raft.node_id, service.state.raft.configuration.servers = "a", dict.fromkeys("abc")
    claims = service.state.coordinator.claims = Claims(service.state.raft)
    claims.receive(CoordinatorResponse(2, "c", "a", {}, {}, HOLDER, 0.0, False), clock.monotonic() - age)
    monitor = ActivityMonitor(service, ask, "default")
    monitor._delay, monitor.describe = lambda: (None, ""), lambda request: NodeActivity("")
    assert monitor._explain([Activity(event, "shell", 1.0)]) == [(event, "" if requests else HOLDER)]
    assert ask.call_count == requests


def test_a_call_in_a_long_queue_is_blamed_on_a_lock_only_once_that_queue_stands_still():
    service, ask = MagicMock(), MagicMock(side_effect=[{"shop.buy": 1200}, {}, {}])
    monitor = ActivityMonitor(service, ask, "default")
    monitor._delay = lambda: (None, "")
    monitor._explain = lambda waits: [(WaitEvent.LOCK, HOLDER)] * len(waits)
    monitor.wait_for_work = MagicMock(side_effect=[True, True, False, True, False])
    monitor.stopping.set()
    commands = ["shop.buy", "shop.sell", ""]
    waits = [Activity(WaitEvent.COMMIT, "web", 1.0, id=number, command=name) for number, name in enumerate(commands)]
    request = ReportWaits(ProcessReport("web", waits, {}, {}, {}))
    monitor.receive(request)
    monitor._main(lambda status: None)
    assert monitor.receive(request) == {
        0: (WaitEvent.QUEUE, "'shop.buy' is overloaded: 1,200 calls are waiting for the worker"),
        1: (WaitEvent.LOCK, HOLDER),
        2: (WaitEvent.LOCK, HOLDER),
    }
    monitor._long_queues_until = 0.0
    monitor._main(lambda status: None)
    assert monitor.receive(request)[0] == (WaitEvent.LOCK, HOLDER)
