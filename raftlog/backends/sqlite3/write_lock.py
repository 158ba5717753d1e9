"""The host's write lock: one blocking lock for each database file, for all threads of all processes.

SQLite's own busy handler polls, and unlucky writers wait for seconds. A `flock` blocks in the kernel, which wakes the
next writer. It ends with its process. The lock file names the holder's pid. The state machine goes before writers that
wait. A database in memory has a lock in the process instead. Rule: host's write lock.
"""

from __future__ import annotations

import fcntl
import logging
import os
import sqlite3
import threading
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raftlog.log_fields import log_fields
from raftlog.runtime import clock, forks
from raftlog.storage.access import open_beside

logger = logging.getLogger("raftlog.apply")

AGAIN_AFTER: Final = 0.02  # seconds
FIRST_POLL: Final = 0.001  # seconds between a greenlet's attempts to take a lock, doubled up to LAST_POLL
LAST_POLL: Final = 0.016
LONG_WAIT: Final = 2.0  # seconds; after a longer wait of the state machine, the node reports a problem

# Name of a database in memory -> its lock. Changes: by one setdefault(), which needs no lock.
_memory_locks: dict[str, threading.Lock] = {}


class WriteLock:
    """One connection's claim on the write lock. One thread at a time uses it. Any thread may call waits_for().

    Writers queue for the lock `_queue`. Only the first of them waits for the write lock itself, and it lets the state
    machine pass before. So the state machine waits for one open transaction at most, and for no writer in the queue.
    """

    def __init__(self, database: str, *, in_memory: bool) -> None:
        # Whether this connection has the write lock. Changes: take(), release(), forked().
        self.held = False
        # This connection is the node's, and goes before all writers that wait. Changes: ApplyPort, host_write_lock().
        self.goes_first = False
        # When the state machine began to wait; 0: it does not wait. Changes: _take_first().
        self.waiting_since = 0.0
        self._in_memory = in_memory
        self._holds_queue = False  # whether release() must release `_queue`, too
        # Three files. A writer holds `_queue` until it gives the write lock back, and the others wait for `_queue`. The
        # state machine holds `_first` while it waits for the write lock, so that no other writer goes before it.
        self._write_lock, self._queue, self._first = (
            _Lock(f"{database}-write-lock{suffix}", database) for suffix in ("", "-queue", "-first")
        )
        if in_memory:
            self._lock = _memory_locks.setdefault(database, threading.Lock())
        _write_locks.add(self)

    def take(self, *, ahead: bool = False) -> None:
        """Block until this connection has the write lock.

        `ahead`: go before the queue. The connection holds the cluster's write lock, and the commits of all writers in
        the queue would wait for that.
        """
        if self.held:
            return
        if self._in_memory:
            self._lock.acquire()
        elif self.goes_first:
            self._take_first()
        else:
            self._take_in_turn(ahead)
        if not self._in_memory:
            os.pwrite(self._write_lock.open(), b"%-20d\n" % os.getpid(), 0)
        self.held = True

    def _take_in_turn(self, ahead: bool) -> None:
        if not ahead:
            self._queue.take()
        try:
            # Wait here while the state machine waits.
            self._first.take(shared=True)
            self._first.release()
            self._write_lock.take()
        except BaseException:  # gevent.Timeout, or an exception from a signal handler
            self.close()
            raise
        self._holds_queue = not ahead

    def _take_first(self) -> None:
        if self._write_lock.try_take():
            return
        self.waiting_since = clock.monotonic()
        watchdog.watch(self, LONG_WAIT, self._tell_of_wait)
        self._first.take()
        self._write_lock.take()
        self._first.release()
        watchdog.forget(self)
        self.waiting_since = 0.0

    def release(self) -> None:
        if not self.held:
            return
        self.held = False
        watchdog.forget(self)
        if self._in_memory:
            self._lock.release()
            return
        self._write_lock.release()
        if self._holds_queue:
            self._holds_queue = False
            self._queue.release()

    def holder_pid(self) -> int:
        """The process that took a file's write lock last; 0: unknown. It may have given the lock back."""
        text = os.pread(self._write_lock.open(), 20, 0).strip()
        return int(text) if text.isdigit() else 0

    def waits_for(self) -> str:
        """Which process has kept this connection waiting for long, in words; "": none has. Any thread."""
        since = self.waiting_since
        waited = clock.monotonic() - since
        if not since or waited < LONG_WAIT:
            return ""
        pid = self.holder_pid()
        stopped = f"it is stopped: kill -CONT {pid} lets it go on, kill -9 {pid} frees the write lock"
        advice = stopped if is_stopped(pid) else "if its transaction does not end, start that process again"
        return (
            f"the write lock of this host has been held by process {pid} for {waited:.0f} s, nothing is applied "
            f"({advice})"
        )

    def _tell_of_wait(self) -> bool:
        if words := self.waits_for():
            logger.error(
                "%s", words, extra=log_fields("apply_held_up", about=f"process {self.holder_pid()}", reason=words)
            )
        return False

    def close(self) -> None:
        self.release()
        for lock in (self._write_lock, self._queue, self._first):
            lock.close()

    def __del__(self) -> None:
        # A thread may end without closing its connection. The write lock must not outlive that.
        self.close()

    def forked(self) -> None:
        """In a forked child, descriptors share their locks with the parent's, so the child only closes them."""
        self.held = self._holds_queue = False
        self.close()


class _Lock:
    """A file whose lock belongs to one connection. Only a user who may write the database can take it."""

    def __init__(self, path: str, database: str) -> None:
        self._path = path
        self._database = database
        self._descriptor = -1  # -1: the file is not open. Changes: open(), close().

    def take(self, *, shared: bool = False) -> None:
        operation = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
        if not clock.has_green_threads():
            fcntl.flock(self.open(), operation)
            return
        # The holder may be another greenlet of this process, which a blocking flock() would stop as well.
        pause = FIRST_POLL
        while not self.try_take(operation):
            clock.sleep(pause)
            pause = min(2 * pause, LAST_POLL)

    def try_take(self, operation: int = fcntl.LOCK_EX) -> bool:
        try:
            fcntl.flock(self.open(), operation | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def release(self) -> None:
        fcntl.flock(self._descriptor, fcntl.LOCK_UN)

    def open(self) -> int:
        if self._descriptor < 0:
            try:
                self._descriptor = open_beside(self._path, self._database)
            except PermissionError as error:
                raise sqlite3.OperationalError(
                    f"attempt to write a readonly database: {error}. This user may not write {self._database}. To let "
                    "a group write, chmod g+w the file and its folder, and start the node again"
                ) from error
        return self._descriptor

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def is_stopped(pid: int) -> bool:
    """Whether a process is stopped (SIGSTOP, a debugger), where the system has /proc to say so."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    return stat.rpartition(")")[2].split()[0] in "Tt"


class Watchdog:
    """Calls back for each write lock that is held for longer than its limit. One thread for each process.

    A callback must not block. One that returns True is called again, after AGAIN_AFTER.
    """

    def __init__(self) -> None:
        self.start_over()

    def start_over(self) -> None:
        """Begin with no thread and no write locks: also in a forked child, which has neither of the parent's."""
        # Protects the fields below. Callbacks run without it.
        self._condition = threading.Condition()
        # Write lock -> its deadline, and the callback.
        self._watched: dict[WriteLock, tuple[float, Callable[[], bool]]] = {}
        self._thread: threading.Thread | None = None  # the first watch() starts it, and it never ends.
        # The thread wakes by itself at this time, so do not wake it for a later deadline. inf: it watches nothing.
        self._wakes_at = float("inf")

    def watch(self, write_lock: WriteLock, limit: float, on_expired: Callable[[], bool]) -> None:
        if forks.is_uwsgi_master():  # a thread that wakes during its fork would leave the child without the GIL
            return
        deadline = clock.monotonic() + limit
        with self._condition:
            self._watched[write_lock] = (deadline, on_expired)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="raftlog-lock-watchdog", daemon=True)
                self._thread.start()
            elif deadline < self._wakes_at:
                self._condition.notify()

    def forget(self, write_lock: WriteLock) -> None:
        with self._condition:
            self._watched.pop(write_lock, None)

    def _run(self) -> None:
        while True:
            with self._condition:
                expired = self._wait()
            for write_lock, on_expired in expired:
                if on_expired():
                    with self._condition:
                        self._watched.setdefault(write_lock, (clock.monotonic() + AGAIN_AFTER, on_expired))

    def _wait(self) -> list[tuple[WriteLock, Callable[[], bool]]]:
        now = clock.monotonic()
        expired = [write_lock for write_lock, (deadline, _) in self._watched.items() if deadline <= now]
        if not expired:
            self._wakes_at = min((deadline for deadline, _ in self._watched.values()), default=float("inf"))
            self._condition.wait(self._wakes_at - now if self._watched else None)
        return [(write_lock, self._watched.pop(write_lock)[1]) for write_lock in expired]


watchdog = Watchdog()
_write_locks: weakref.WeakSet[WriteLock] = weakref.WeakSet()


def _after_fork_in_child() -> None:
    watchdog.start_over()
    for write_lock in list(_write_locks):
        write_lock.forked()


forks.in_child(_after_fork_in_child)
