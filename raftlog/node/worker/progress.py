"""Shared memory in which a worker says which call it is running, so that its node needs no message for each call."""

import mmap
import struct
from typing import Final, NamedTuple

from raftlog.utils import clock

_CALL: Final = struct.Struct("=24sddd")
_HEARTBEAT: Final = struct.Struct("=d")
_MAY_EXTEND_OFFSET: Final = _CALL.size + _HEARTBEAT.size


class RunningCall(NamedTuple):
    key: bytes
    began_at: float  # by the monotonic clock
    time_limit: float
    waited: float = 0.0  # seconds for locks, which do not count towards the limit

    def is_overdue(self, grace: float = 0.0) -> bool:
        return clock.monotonic() > self.began_at + self.waited + self.time_limit + grace


class Progress:
    """Shows the node which call its worker is running, and when the worker was last alive.

    Forked children share the memory. One worker at a time writes it, apart from one flag of the node's.

    There is no lock, so a reader may see half of a change. The worker therefore checks a signal against its own state.
    """

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, mmap.PAGESIZE)

    @property
    def running(self) -> RunningCall | None:
        call = RunningCall(*_CALL.unpack_from(self._memory))
        return call if call.time_limit else None

    @running.setter
    def running(self, call: RunningCall | None) -> None:
        self._memory[: _CALL.size] = _CALL.pack(*call) if call is not None else bytes(_CALL.size)

    def beat(self) -> None:
        """Record that the worker's threads can still run."""
        self._memory[_CALL.size : _CALL.size + _HEARTBEAT.size] = _HEARTBEAT.pack(clock.monotonic())

    def may_extend(self) -> bool:
        """Return the node's latest answer to whether the running group may last longer than usual."""
        return bool(self._memory[_MAY_EXTEND_OFFSET])

    def set_may_extend(self, value: bool) -> None:
        self._memory[_MAY_EXTEND_OFFSET] = value

    @property
    def silent_for(self) -> float:
        """Seconds since the last beat()."""
        beat_at: float = _HEARTBEAT.unpack_from(self._memory, _CALL.size)[0]
        return clock.monotonic() - beat_at
