"""A node that is asked to stop waits for the open work of its host, for a bounded time."""

import sys
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from raftlog.client.in_flight import must_end_streams
from raftlog.client.open_work import OpenWork, delay_shutdown, own_data_dir
from raftlog.conf import load_settings
from raftlog.node import shutdown
from raftlog.raft.log.markers import OPEN_WORK, REQUESTS, mark


@pytest.fixture
def state():
    state = MagicMock()
    state.proposals.waiters, state.coordinator.claims.open = {}, {}
    return state


@pytest.fixture
def stop(settings, tmp_path, monkeypatch, state):
    """Returns the seconds that the node has waited. Each pause takes one second, and calls `step` with the time."""
    settings.RAFTLOG = {"DATA_DIR": tmp_path}
    own_data_dir.cache_clear()
    mark(tmp_path, REQUESTS)
    mark(tmp_path, OPEN_WORK)

    def stop(step=lambda now: None, is_cancelled=bool):
        now = 0

        def sleep(seconds):
            nonlocal now
            now += 1
            step(now)

        monkeypatch.setattr(shutdown, "clock", SimpleNamespace(monotonic=lambda: now, sleep=sleep))
        shutdown.GracefulShutdown(load_settings(), state, is_cancelled).wait()
        return now

    yield stop
    own_data_dir.cache_clear()


def test_an_idle_host_stops_at_once(stop):
    with delay_shutdown():
        pass
    assert stop() == 0


@pytest.mark.parametrize("marker", [REQUESTS, OPEN_WORK])
def test_the_node_waits_until_the_work_ends(stop, marker):
    work = OpenWork(marker)
    assert stop(lambda now: now == 4 and work.end()) == 4


def test_work_that_is_never_ended_ends_with_its_last_reference(stop):
    work = [OpenWork()]
    assert stop(lambda now: now == 4 and work.clear()) == 4


@pytest.mark.usefixtures("stop")
def test_ended_work_runs_no_finalizer_that_could_swallow_the_exception_of_a_signal_handler():
    work, called = OpenWork(), []
    assert work.is_shown
    work.end()
    before, settrace = sys.gettrace(), sys.settrace  # in the imitation of macOS, reading from sys calls a function
    settrace(lambda frame, event, argument: called.append(frame.f_code.co_qualname))
    del work
    settrace(before)
    assert called == []


def test_the_node_waits_for_a_pending_write_only_if_there_is_a_leader(stop, state):
    for pending in (state.proposals.waiters, state.coordinator.claims.open):
        pending[b"key"] = None
        assert stop(lambda now, pending=pending: now == 4 and pending.clear()) == 4
    state.proposals.waiters[b"key"], state.raft.leader_id = None, ""
    assert stop() == 0


def test_the_wait_ends_at_the_timeout_or_when_it_is_cancelled(stop, caplog):
    with delay_shutdown():
        assert stop() == 20
    assert "raise RAFTLOG['SHUTDOWN_TIMEOUT'] (20 s)" in caplog.text
    with delay_shutdown():
        assert stop(is_cancelled=lambda: True) == 0


def test_a_host_that_is_never_idle_does_not_use_up_the_timeout(stop):
    """The request that follows the first one may have been queued, so it finishes too."""
    requests = [OpenWork(REQUESTS)]

    def overlap(now):
        if now % 3 == 0:
            requests.append(OpenWork(REQUESTS))
            requests.pop(0).end()

    assert stop(overlap) == 6


def test_event_streams_end_after_half_the_timeout(stop):
    stream = OpenWork(REQUESTS)
    assert stop(lambda now: must_end_streams() and stream.end()) == 11
    assert not must_end_streams()
