"""What a process measures, logs and reports about its waits."""

import pytest

from raftlog.client import waits
from raftlog.client.waits import Wait, WaitEvent
from raftlog.utils import clock


class Clock:
    now = 0.0


@pytest.fixture(autouse=True)
def time(monkeypatch):
    time = Clock()
    monkeypatch.setattr(clock, "monotonic", lambda: time.now)
    monkeypatch.setattr(waits, "reporter", waits.Reporter())
    return time


@pytest.fixture
def reports(time):
    """The reports to a node that blames a missing leader for every wait."""
    reports = []

    def send(report):
        reports.append(report)
        return {each.id: (WaitEvent.LEADER, "no leader") for each in report.activities}

    waits.reporter.send = send
    return reports


def test_a_long_wait_is_logged_with_the_cause_that_the_node_has_found(time, reports, caplog):
    with Wait(WaitEvent.COMMIT):
        time.now = 0.5
        waits.reporter.report()
        time.now = 2.0
    waits.reporter.report()
    [record] = caplog.records
    assert record.getMessage().endswith("waited 2.0 s for leader: no leader")
    assert (record.raftlog_event, record.raftlog_seconds) == ("long_wait", 2.0)
    assert [(each.event, each.is_over) for report in reports for each in report.activities] == [
        (WaitEvent.COMMIT, False),
        (WaitEvent.LEADER, True),
    ]


def test_a_short_wait_is_only_counted(time, reports, caplog):
    with Wait(WaitEvent.KEYS):
        time.now = 0.01
    waits.reporter.report()
    waits.reporter.report()
    assert [(each.activities, each.durations) for each in reports] == [([], {WaitEvent.KEYS: [0.01]})]
    assert not caplog.records


@pytest.mark.parametrize(("seconds", "reported_at"), [(0.25, [2.0]), (1.0, [0.5, 0.75, 1.0])])
def test_only_a_long_wait_is_reported_before_the_routine_interval(time, monkeypatch, seconds, reported_at):
    moments, wait = [], Wait(WaitEvent.LOCK).__enter__()

    def sleep(interval):
        time.now += interval
        if time.now == seconds:
            wait.__exit__()

    monkeypatch.setattr(clock, "sleep", sleep)
    waits.reporter.send = lambda report: moments.append(time.now) or {}
    waits.reporter._running.acquire()
    waits.reporter._run()
    assert moments == reported_at


def test_a_wait_inside_another_is_counted_once_even_if_it_raises(time):
    with waits.timed() as seconds:
        with pytest.raises(ZeroDivisionError), Wait(WaitEvent.PRIMARY), Wait(WaitEvent.READ_INDEX):  # noqa: PT012
            time.now = 0.25
            raise ZeroDivisionError
        with Wait(WaitEvent.COMMIT):
            time.now = 0.75
    assert seconds == {WaitEvent.PRIMARY: 0.25, WaitEvent.COMMIT: 0.5}


def test_a_slow_statement_that_waits_for_nothing_is_not_logged(time, caplog):
    with Wait(WaitEvent.PRIMARY):
        time.now = 60.0
    assert not caplog.records


def test_a_reader_of_the_change_feed_is_reported_at_once_and_then_at_the_routine_interval(time, monkeypatch):
    reporter, reported = waits.reporter, []
    monkeypatch.setattr(clock, "sleep", lambda seconds: setattr(time, "now", time.now + seconds))
    reporter.send = lambda report: reported.append((time.now, report.has_read_feed)) or {}
    for _ in range(3):
        reporter.note_feed_read()
        reporter._running.acquire()
        reporter._run()
    assert reported == [(0.25, True), (2.25, True), (4.25, True)]


def test_an_overload_is_logged_once_for_each_command(time, caplog):
    def wait_in_queue(command):
        with Wait(WaitEvent.COMMIT, command=command) as wait:
            wait.cause = WaitEvent.QUEUE, f"{command} is overloaded"
            time.now += 4

    for command in ["buy"] * 10 + ["sell"]:
        wait_in_queue(command)
    time.now += waits.OVERLOAD_GAP
    wait_in_queue("buy")
    assert [record.raftlog_reason.split()[0] for record in caplog.records] == ["buy", "sell", "buy"]
