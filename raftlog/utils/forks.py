"""Keeps the state of a process consistent across a fork.

Before a fork, the process pauses its transactions, its node and its database, and then finishes its imports. The order
matters because a transaction needs the node to commit, and a stopping node uses the database. Python's own handlers
would run in an order that depends on imports. After the fork, each module resets the state that the child inherited.

uWSGI forks in C and by default runs none of Python's fork hooks. A child therefore compares its process id before using
the database or the node, and uWSGI's master stops its threads after each use instead of before the fork.
"""

import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ContextDecorator, suppress
from importlib import import_module
from typing import Final, NamedTuple

from raftlog.utils import import_locks

TRANSACTIONS: Final = 0
NODE: Final = 1
DATABASE: Final = 2


class Pause(NamedTuple):
    """Suspends some activity during a fork.

    The forking thread calls `begin` before the fork, and `end` after the fork in the parent.
    """

    begin: Callable[[], None]
    end: Callable[[], None]


# Modules that add a pause, and are otherwise imported on first use. That use may come while the others are paused.
imports_first: Final[set[str]] = set()
# Order -> pause, where TRANSACTIONS comes first. A module adds its own pause on import.
pauses: Final[dict[int, Pause]] = {}
# Each function returns whether the forking thread is in a write transaction, in which case nothing can be paused.
in_write_transaction: Final[list[Callable[[], bool]]] = []


_forking = threading.local()  # .begun: the pauses that this thread has begun for its fork


def _before_fork() -> None:
    notice()
    _forking.begun = []
    for name in sorted(imports_first):
        with suppress(ImportError):  # its next use reports that, and the pauses must begin regardless
            import_module(name)
    for _, pause in sorted(pauses.items()):
        _forking.begun.append(pause)
        pause.begin()
    import_locks.wait_for_other_threads()


def _after_fork() -> None:
    """End the pauses that this thread began before the fork.

    Only those are ended, because another thread may have loaded a module with a pause of its own meanwhile.
    """
    for pause in reversed(getattr(_forking, "begun", [])):
        pause.end()


_resets: Final[list[Callable[[], object]]] = []  # see in_child()
_pid = os.getpid()  # the process that owns the state of all modules
_resetting: Final[dict[int, threading.Lock]] = {}  # by process id, so that no child inherits a held lock


def in_child(reset: Callable[[], object]) -> None:
    """Call `reset` in each forked child, before the child uses the database or the node."""
    _resets.append(reset)


def notice() -> None:
    """Reset the inherited state, if this process is a forked child that has not done so yet."""
    global _pid
    if (pid := os.getpid()) == _pid:
        return
    with _resetting.setdefault(pid, threading.Lock()):
        if pid != _pid:
            for reset in _resets:
                reset()
            _pid = pid


class NodeUse(ContextDecorator):
    """Wraps each use of the node. When uWSGI's master leaves the last use, this calls `stoppers`."""

    def __init__(self) -> None:
        self.stoppers: list[Callable[[], None]] = []  # each ends the threads of one module
        self._start_over()
        in_child(self._start_over)

    def _start_over(self) -> None:
        self._lock = threading.Lock()
        self._users = 0  # counted only in uWSGI's master

    def __enter__(self) -> None:
        notice()
        if is_uwsgi_master():
            with self._lock:
                self._users += 1

    def __exit__(self, *exc_info: object) -> None:
        if self._users:
            with self._lock:
                self._users -= 1
                if not self._users:
                    self._stop_threads()

    def _stop_threads(self) -> None:
        running = _native_thread_ids()
        for stop in self.stoppers:
            stop()
        # join() can return just before the kernel has removed the thread. Only Linux lists threads.
        for stopped in running - _native_thread_ids():
            while os.path.exists(f"/proc/self/task/{stopped}"):
                time.sleep(0.001)


def _native_thread_ids() -> set[int | None]:
    return {thread.native_id for thread in threading.enumerate()}


def is_uwsgi_master() -> bool:
    """Return whether this is a process that uWSGI may still fork.

    Without --master, that is the first worker while it loads.
    """
    uwsgi = sys.modules.get("uwsgi")
    return uwsgi is not None and uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())


using_node: Final = NodeUse()
if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=import_locks.abandon_others)
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=notice)
