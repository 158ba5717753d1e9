"""The node's only source of time.

The functions of `time` are captured at import, so that a project's tests can mock time.sleep() without affecting the
node's threads.
"""

import threading
import time
from collections.abc import Callable
from functools import partial
from types import BuiltinFunctionType
from typing import Final

_sleep, _time_ns = time.sleep, time.time_ns

# monotonic() returns seconds on a clock that never goes backwards and is meaningful only on this host.
#
# CLOCK_BOOTTIME, which only Linux has, keeps counting while the host is suspended, so a lease from before the
# suspension expires correctly. There is no Python wrapper function because each command reads the clock about thirty
# times (`python -m benchmarks.profile`).
monotonic: Final[Callable[[], float]] = (
    partial(time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
    if hasattr(time, "clock_gettime")
    else partial(time.monotonic)  # Windows
)


def wall_microseconds() -> int:
    """Return the microseconds since the epoch, by this machine's wall clock."""
    return _time_ns() // 1000


def wall_seconds() -> float:
    """Return the Unix time, by this machine's wall clock."""
    return wall_microseconds() / 1e6


def sleep(seconds: float) -> None:
    # A server may apply gevent's patches after this module was loaded.
    (time.sleep if has_green_threads() else _sleep)(seconds)


def has_green_threads() -> bool:
    """Return whether gevent has replaced threads with greenlets, so that a blocking system call stops them all."""
    return not isinstance(threading.get_ident, BuiltinFunctionType)
