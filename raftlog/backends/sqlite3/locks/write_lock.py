"""The host's write lock: one blocking lock per database file, shared by all threads and processes.

SQLite's own busy handler polls, so unlucky writers can wait for seconds. Here writers queue on a `flock`, which the
kernel hands on, and releases when the holder's process exits. The lock file describes the holder. The state machine has
priority over waiting writers. An in-memory database uses an in-process lock instead. Rule: host's write lock.
"""

import logging
import os
import sqlite3
import sys
import threading
import weakref
from collections.abc import Callable
from math import inf
from typing import Final

from raftlog.backends.sqlite3.locks.watchdog import watchdog
from raftlog.client.waits import Wait, WaitEvent, owner
from raftlog.raft.log.access import open_beside
from raftlog.raft.server.problems import Problem, ProblemCode
from raftlog.utils import clock, forks
from raftlog.utils.log_fields import log_fields
from raftlog.utils.pid_namespace import pid_namespace
from raftlog.utils.process_stat import read_stat

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl

logger = logging.getLogger("raftlog.apply")

FIRST_POLL: Final = 0.0001  # seconds between attempts to take a lock, doubled up to LAST_POLL
LAST_POLL: Final = 0.004
LONG_WAIT: Final = 2.0  # seconds; the node reports a problem if the state machine waits longer
_NUMBER_WIDTH: Final = 20
_MAX_DESCRIPTION_BYTES: Final = 400

# Name of an in-memory database -> its lock. The dict is changed by a single setdefault(), which is atomic.
_memory_locks: dict[str, threading.Lock] = {}


class WriteLock:
    """One connection's handle on the write lock.

    One thread uses the handle at a time, but any thread may call waits_for().

    Writers line up on `_queue`. Only the first polls for the write lock itself, and yields to the state machine.
    The state machine therefore waits for at most one open transaction, and never for a queued writer.
    """

    def __init__(self, database: str, *, in_memory: bool) -> None:
        # Whether this connection holds the write lock.
        self.held = False
        # Whether this is the node's connection, which has priority. ApplyPort and host_write_lock() set this.
        self.goes_first = False
        # When the state machine started waiting, or 0 if it is not waiting.
        self.waiting_since = 0.0
        self._in_memory = in_memory
        self._holds_queue = False  # whether release() must release `_queue`, too
        # Three lock files. A writer holds `_queue` until releasing the write lock, so the other writers block there.
        # The state machine holds `_priority` while waiting for the write lock, so that no writer can overtake the state
        # machine.
        self._write_lock = _FileLock(f"{database}-write-lock", database)
        self._queue = _FileLock(f"{database}-write-lock-queue", database)
        self._priority = _FileLock(f"{database}-write-lock-first", database)
        if in_memory:
            self._lock = _memory_locks.setdefault(database, threading.Lock())
        _write_locks.add(self)

    def take(self, timeout: float = inf, *, skip_queue: bool = False) -> bool:
        """Wait for the write lock, and return whether this connection got the lock within `timeout` seconds.

        A wait in the queue cannot time out. A connection that may keep the lock for long therefore passes `skip_queue`,
        so that no other writer is stuck there behind that connection. The node's connection always waits without a
        limit.
        """
        if self.held:
            return True
        if self._in_memory:
            self.held = self._lock.acquire(timeout=-1 if timeout == inf else timeout)
            return self.held
        if self.goes_first:
            self._take_with_priority()
        else:
            with Wait(WaitEvent.LOCK, holder=self._describe_holder):
                if not self._take_queued(clock.monotonic() + timeout, skip_queue=skip_queue):
                    return False
        self._write_holder()
        self.held = True
        return True

    def _write_holder(self) -> None:
        """Write two lines into the lock file: the PID and its namespace at fixed widths, and a description."""
        text = f"{os.getpid():<{_NUMBER_WIDTH}}{pid_namespace():<{_NUMBER_WIDTH}}\n{owner()}\n"
        os.pwrite(self._write_lock.open(), text.encode(errors="replace"), 0)

    def take_if_free(self) -> bool:
        """Take the lock if nobody holds it, without queueing or recording the holder. Not for in-memory databases."""
        self.held = self._write_lock.try_take()
        return self.held

    def _take_queued(self, deadline: float, *, skip_queue: bool) -> bool:
        if not skip_queue:
            self._queue.take()
        try:
            is_taken = _poll(self._try_take_unless_node_waits, deadline)
        except BaseException:  # gevent.Timeout, or an exception from a signal handler
            self.close()
            raise
        if not is_taken and not skip_queue:
            self._queue.release()
        self._holds_queue = is_taken and not skip_queue
        return is_taken

    def _try_take_unless_node_waits(self) -> bool:
        return not self._priority.is_taken() and self._write_lock.try_take()

    def _take_with_priority(self) -> None:
        if self._write_lock.try_take():
            return
        self.waiting_since = clock.monotonic()
        watchdog.watch(self, LONG_WAIT, self._log_long_wait)
        self._priority.take()
        self._write_lock.take()
        self._priority.release()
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

    def has_waiters(self) -> bool:
        """Return whether a writer or the state machine may be waiting. Only a holder that skips the queue can tell."""
        return self._in_memory or self._holds_queue or self._queue.is_taken() or self._priority.is_taken()

    def holder_pid(self) -> int:
        """Return the PID that last took the write lock, or 0 if unknown.

        That process may have released the lock since.
        """
        return self._read_number(0)

    def _read_number(self, offset: int) -> int:
        text = os.pread(self._write_lock.open(), _NUMBER_WIDTH, offset).strip()
        return int(text) if text.isdigit() else 0

    def _describe_holder(self) -> str:
        try:
            rest = os.pread(self._write_lock.open(), _MAX_DESCRIPTION_BYTES, 2 * _NUMBER_WIDTH + 1)
        except OSError:  # the connection has been closed meanwhile
            return ""
        holder = rest.partition(b"\n")[0].decode(errors="replace")
        return f"{holder} holds this host's write lock"

    def waits_for(self) -> Problem | None:
        """Describe the process that has blocked this connection for a long time, if any. Thread-safe."""
        since = self.waiting_since
        waited = clock.monotonic() - since
        if not since or waited < LONG_WAIT:
            return None
        pid, code = self.holder_pid(), ProblemCode.APPLY_FAILS
        advice = "if its transaction does not end, restart that process"
        if pid and self._read_number(_NUMBER_WIDTH) != pid_namespace():  # here, the PID would be another process's
            advice = f"{self._describe_holder()} from another container; {advice}"
        elif is_stopped(pid):
            advice = f"it is stopped: kill -CONT {pid} resumes it, kill -9 {pid} frees the write lock"
            code = ProblemCode.WRITE_LOCK_HELD
        text = f"the write lock of this host has been held by process {pid} for {waited:.0f} s, which blocks apply"
        return Problem(code, f"{text} ({advice})", {"pid": str(pid)})

    def _log_long_wait(self) -> None:
        if reason := str(self.waits_for() or ""):
            logger.error(
                "%s", reason, extra=log_fields("apply_held_up", about=f"process {self.holder_pid()}", reason=reason)
            )

    def close(self) -> None:
        self.release()
        for lock in (self._write_lock, self._queue, self._priority):
            lock.close()

    def __del__(self) -> None:
        # A thread may end without closing its connection. The write lock must not outlive the connection.
        self.close()

    def forked(self) -> None:
        """Close the descriptors in a forked child.

        They must not be unlocked, because they share their locks with the parent's.
        """
        self.held = False
        self._holds_queue = False
        self.close()


class _FileLock:
    """A file lock that belongs to one connection. Only users who can write to the database can take it."""

    def __init__(self, path: str, database: str) -> None:
        self._path = path
        self._database = database
        self._descriptor = -1  # -1 while the file is not open

    def take(self) -> None:
        if clock.has_green_threads():  # the holder may be another greenlet, which a blocking flock() would stop too
            _poll(self.try_take, inf)
        else:
            fcntl.flock(self.open(), fcntl.LOCK_EX)

    def try_take(self, *, is_shared: bool = False) -> bool:
        operation = fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX
        try:
            fcntl.flock(self.open(), operation | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    def is_taken(self) -> bool:
        """Return whether another connection has the lock. This one must not have it."""
        if not self.try_take(is_shared=True):
            return True
        self.release()
        return False

    def release(self) -> None:
        fcntl.flock(self._descriptor, fcntl.LOCK_UN)

    def open(self) -> int:
        if self._descriptor < 0:
            try:
                self._descriptor = open_beside(self._path, self._database)
            except PermissionError as error:
                raise sqlite3.OperationalError(
                    f"attempt to write a readonly database: {error}. This user cannot write to {self._database}. To "
                    "allow a group to write, run chmod g+w on the file and its directory, then restart the node"
                ) from error
        return self._descriptor

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


def _poll(attempt: Callable[[], bool], deadline: float) -> bool:
    """Repeat `attempt` until it succeeds. Return False at the deadline."""
    pause = FIRST_POLL
    while not attempt():
        if clock.monotonic() >= deadline:
            return False
        clock.sleep(pause)
        pause = min(2 * pause, LAST_POLL)
    return True


def is_stopped(pid: int) -> bool:
    """Return whether a process is stopped (by SIGSTOP or a debugger). Always False on systems without /proc."""
    stat = read_stat(pid)
    return stat is not None and stat.state in ("T", "t")


_write_locks: weakref.WeakSet[WriteLock] = weakref.WeakSet()


def _after_fork_in_child() -> None:
    for write_lock in list(_write_locks):
        write_lock.forked()


forks.in_child(_after_fork_in_child)
