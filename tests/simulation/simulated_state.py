"""The monitor of a simulated node: the real ConsensusState, with the simulation's clocks and without threads."""

from collections.abc import Callable

from raftlog.raft.consensus.messages import RaftMessage
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.deferred import DeferredCalls
from raftlog.raft.server.monitor import Monitor, MonitorCondition
from tests.simulation.disk import SimulatedDisk


class WouldWait(AssertionError):
    """A real thread would wait here. The simulation must never get here."""


class SimulatedCondition(MonitorCondition):
    """Remembers that it was notified."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        self.deadline = float("inf")  # it wakes only if it is notified
        self.notified = False

    def wait_until(self, deadline: float) -> None:
        raise WouldWait

    def notify(self) -> None:
        self.notified = True

    def take(self) -> bool:
        notified, self.notified = self.notified, False
        return notified


class SimulatedMonitor(Monitor):
    """A monitor for one thread; entering it twice is an error, as with the real one."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self.monotonic = monotonic
        self._is_held = False

    def __enter__(self) -> Monitor:
        if self._is_held:
            raise AssertionError("the monitor is entered twice")
        self._is_held = True
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._is_held = False

    def outside(self, call: Callable[[], object]) -> None:
        call()

    def condition(self) -> MonitorCondition:
        return SimulatedCondition(self)

    def assert_held(self) -> None:
        if not self._is_held:
            raise AssertionError("the monitor is not held")


class SimulatedSender:
    """Remembers that the core may have a message for `peer`. SimulatedNode sends it."""

    def __init__(self, raft: Raft, peer: str) -> None:
        self.peer = peer
        self.is_due = False
        # True from the peer's first message until the connection is lost. Messages are sent regardless.
        self.connected = False
        self._raft = raft

    def take(self, now: float) -> DeferredCalls:
        self.is_due = True
        return []

    def next_deadline(self) -> float:
        return self._raft.next_deadline(self.peer)


class SimulatedState(ConsensusState):
    """A ConsensusState that raises an error if a message breaks the protocol. It also checks log time."""

    check_log_time: Callable[[int], None]
    disk: SimulatedDisk

    def begin_sync(self) -> None:
        self._waited_before = self.disk.waited

    def end_sync(self) -> None:
        """The time of a sync passes only after the step, when SimulatedNode sets `sync_began_at`."""
        self.raft.observe_blocking_sync(self.disk.waited - self._waited_before, self.monitor.monotonic())

    def step(self, message: RaftMessage, now: float) -> None:
        self.raft.step(message, now)

    def log_time(self, now: float) -> int:
        log_time = super().log_time(now)
        self.check_log_time(log_time)
        return log_time
