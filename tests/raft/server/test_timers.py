"""The timer threads: when one starts an election, and what counts as having heard the leader.

Rule: one disk writer.
"""

from types import SimpleNamespace

import pytest

from raftlog.raft.server.log_writer import LogWriter
from raftlog.raft.server.timers import (
    LONGEST_WAIT,
    SHORTEST_WAIT,
    SLOW_LONGEST_WAIT,
    election_timer_main,
    step_down_timer_main,
)
from tests.raft.server.scripted import ScriptedMonitor


class Core:
    """The part of Raft that the timer uses."""

    leader_id = "a"

    def __init__(self):
        self.election_deadline = 1.0
        self.elections = []
        self.pauses = []

    def observe_delay(self, cause, seconds, now):
        if seconds > 0:
            self.pauses.append((seconds, len(self.elections)))

    def heard_from_leader(self, leader_id, at):
        self.election_deadline = max(self.election_deadline, at + 1.0)

    def tick(self, now):
        self.elections.append(now)
        self.election_deadline = now + 1.0


class State(SimpleNamespace):
    """The part of ConsensusState that the timer uses."""

    def __init__(self):
        super().__init__(monitor=ScriptedMonitor(), raft=Core(), stopping=False, leader_arrivals={})
        self.raft.settings = SimpleNamespace(heartbeat_interval=LONGEST_WAIT, tolerated_delay=0.25)
        self.deadline = self.timer_due_at = self.log_write_began_at = float("inf")
        self.commit_notice_at = float("-inf")
        self.election_timer_work = self.monitor.condition()
        self.step_down_timer_work = self.monitor.condition()

    count_arrivals = LogWriter.count_arrivals
    observe_pause = LogWriter.observe_pause

    def next_deadline(self):
        return self.deadline

    def tick(self, now):
        self.raft.tick(now)
        return []

    def at(self, moment):
        return lambda: setattr(self.monitor, "now", moment)

    def stop(self):
        self.stopping = True


@pytest.fixture
def state():
    return State()


def test_an_election_starts_at_the_deadline_and_not_before(state):
    state.monitor.steps = [state.at(0.97), state.at(1.0), state.stop]
    election_timer_main(state, lambda doing: None)
    assert state.raft.elections == [1.0]
    assert state.monitor.waited_for == [1.0, 1.0, 2.0]


def test_a_leader_whose_heartbeats_are_not_handled_yet_is_not_lost(state):
    """The service thread is waiting for the disk. A slow sync must not start an election."""
    state.monitor.steps = [lambda: (state.at(1.5)(), state.leader_arrivals.update(a=1.5)), state.stop]
    election_timer_main(state, lambda doing: None)
    assert state.raft.elections == []
    assert state.monitor.waited_for == [1.0, 2.5]


@pytest.mark.parametrize("main", [election_timer_main, step_down_timer_main])
def test_a_timer_leaves_the_monitor_to_others_while_something_stays_due(state, main):
    """This happens after a vote that could not be saved. The thread that stops the node needs the monitor."""
    state.raft.election_deadline = 0.0 if main is election_timer_main else 9.0
    state.raft.tick = lambda now: None
    state.deadline = 0.0
    state.monitor.steps = [state.stop]
    main(state, lambda doing: None)
    assert state.monitor.waited_for == [SHORTEST_WAIT]


def test_the_step_down_timer_leaves_an_election_to_the_other_one(state):
    state.deadline = 1.0
    state.monitor.steps = [state.at(1.0), state.stop]
    step_down_timer_main(state, lambda doing: None)
    assert state.raft.elections == []
    assert state.monitor.waited_for == [LONGEST_WAIT, 1.0 + SHORTEST_WAIT]


def test_the_step_down_timer_checks_by_itself_once_after_a_commit(state):
    """Later commits have later deadlines, so they need not wake it."""
    state.commit_notice_at = 0.01
    state.monitor.steps = [state.at(0.01), state.stop]
    step_down_timer_main(state, lambda doing: None)
    assert state.monitor.waited_for == [0.01, 0.01 + LONGEST_WAIT]


def test_a_timer_that_wakes_late_reports_the_pause_before_it_acts(state):
    state.deadline, state.raft.election_deadline = 1.0, 9.0
    state.monitor.steps = [state.at(2.0), state.stop]
    step_down_timer_main(state, lambda doing: None)
    assert state.raft.pauses == [(2.0 - LONGEST_WAIT, 0)]


@pytest.mark.parametrize(("heartbeat", "wait"), [(0.01, LONGEST_WAIT), (0.1, 0.1), (1.0, SLOW_LONGEST_WAIT)])
def test_an_idle_step_down_timer_wakes_once_per_heartbeat_within_limits(state, heartbeat, wait):
    state.raft.settings.heartbeat_interval = heartbeat
    state.monitor.steps = [state.stop]
    step_down_timer_main(state, lambda doing: None)
    assert state.monitor.waited_for == [wait]
