"""Makes new transactions and calls wait while a node prepares a restart for a release (rule: held work).

The node holds work back with a marker, whose modification time says when the hold lapses. A node that is killed or
frozen therefore holds nobody for long. Held work has not begun, so the wait does not count against its timeout.
"""

import asyncio
import os
import threading
import weakref
from math import inf
from typing import Final

from django.core.exceptions import ImproperlyConfigured

from raftlog.client.open_work import OpenWork, own_data_dir
from raftlog.client.this_process import current_node
from raftlog.client.waits import Wait, WaitEvent
from raftlog.raft.log.markers import HOLD, TRANSACTIONS, is_marked
from raftlog.utils import clock
from raftlog.utils.threads import is_raftlogs

MAX_HOLD: Final = 30.0  # seconds. A marker that is further ahead has outlived a step of the clock, and is ignored
POLL_INTERVAL: Final = 0.02  # seconds
_REASON: Final = "this host's node holds back new work, because a node restarts for a new release"

_this_thread: Final = threading.local()  # `outermost` is a weak reference to its first open transaction


def seconds_held() -> float:
    """Return for how long the hold lasts unless the node renews or ends it, or 0 if there is none."""
    return max(_seconds_until_end(), 0.0)


def was_held_within(seconds: float) -> bool:
    """Return whether there is a hold, or one has ended within the last so many seconds."""
    return _seconds_until_end() > -seconds


def _seconds_until_end() -> float:
    """Return the time until the latest hold ends, which is negative if it has ended."""
    try:
        if not is_marked(own_data_dir(), HOLD):
            return -inf
        seconds_left = os.stat(own_data_dir() / HOLD).st_mtime - clock.wall_seconds()
    except OSError, ImproperlyConfigured:
        return -inf
    return seconds_left if seconds_left <= MAX_HOLD else -inf


def is_held() -> bool:
    """Return whether this thread must begin no new work.

    The node waits for its own threads, requests and hooks, and for open transactions. Their further work is not new.
    """
    if not seconds_held():
        return False
    is_of_node = current_node() is not None or is_raftlogs(threading.current_thread())
    return not (is_of_node or is_in_transaction())


def wait_while_held() -> None:
    if is_held():
        with _shown_wait():
            while is_held():
                clock.sleep(POLL_INTERVAL)


async def await_while_held() -> None:
    if is_held():
        with _shown_wait():
            while is_held():
                await asyncio.sleep(POLL_INTERVAL)


def open_transaction() -> OpenWork:
    """Wait while new work is held back, and show the node a transaction until the result's end().

    The transaction takes its lock and then looks for the hold. The node does both in the other order, so one of the two
    always sees the other.
    """
    work = OpenWork(TRANSACTIONS)
    while is_held():
        work.end()
        wait_while_held()
        work = OpenWork(TRANSACTIONS)
    if not is_in_transaction():
        _this_thread.outermost = weakref.ref(work)
    return work


def is_in_transaction() -> bool:
    """Return whether the node can see an open transaction of this thread."""
    reference = getattr(_this_thread, "outermost", None)
    work = reference and reference()
    return bool(work and work.is_shown)


def _shown_wait() -> Wait:
    wait = Wait(WaitEvent.NODE, holder=lambda: _REASON)
    wait.cause = WaitEvent.NODE, _REASON
    return wait
