"""The node's only source of time.

It keeps the functions of `time` from when it was loaded. A project's test may replace time.sleep() by a mock, and that
must not reach the node's threads.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial
from types import BuiltinFunctionType
from typing import Final

_sleep, _time_ns = time.sleep, time.time_ns
_BOOTTIME: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


# monotonic(): seconds on a clock that never goes back and has no meaning outside this machine.
#
# CLOCK_BOOTTIME also counts while the machine sleeps, as a suspended laptop does. So a lease from before the sleep has
# expired. Systems other than Linux lack that clock. It is called without a Python function in between, because one
# command needs it some thirty times (`python -m benchmarks.profile`).
monotonic: Final[Callable[[], float]] = partial(time.clock_gettime, _BOOTTIME)


def wall_microseconds() -> int:
    """Microseconds since the epoch, by this machine's wall clock."""
    return _time_ns() // 1000


def sleep(seconds: float) -> None:
    # A server may apply gevent's patches after this module was loaded.
    (time.sleep if has_green_threads() else _sleep)(seconds)


def has_green_threads() -> bool:
    """Whether gevent has replaced threads by greenlets. A call that blocks in the kernel then stops all of them."""
    return not isinstance(threading.get_ident, BuiltinFunctionType)
