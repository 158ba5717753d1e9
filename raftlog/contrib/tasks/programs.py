"""Finds and kills the programs that an attempt has started. Rule: tasks.

A process group would miss each program that starts a group of its own, so the programs are found by descent. They get
SIGKILL, as at the timeout of subprocess.run(): after SIGTERM, a program may report success for half of its work.
"""

import gc
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, override

import psutil

from raftlog.contrib.tasks.multiprocessing_internals import helper_pids
from raftlog.contrib.tasks.threads import POOL_LOOP, functions_on_stack
from raftlog.utils import clock, prctl
from raftlog.utils.threads import is_raftlogs

KILL_TIME: Final = 1.0  # seconds to wait for the effect of SIGKILL
POLL_INTERVAL: Final = 0.02  # seconds
_STARTING_EVENTS: Final = frozenset({"subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"})

# The children that a worker has gained during its attempts, and may have to reap.
_possible_orphans: Final[set[psutil.Process]] = set()


class Programs:
    """The programs of one attempt, with their descendants.

    This class finds none. It serves a coroutine outside `db_worker`, which shares its thread with other work.
    """

    def __init__(self) -> None:
        self._earlier = _own_children(recursive=True)
        self._killed: set[psutil.Process] = set()
        self._is_closed = False

    @property
    def were_killed(self) -> bool:
        return bool(self._killed)

    def running(self) -> set[psutil.Process]:
        roots = set(filter(_is_running, self._killed.copy() | self._started()))
        return roots | set(filter(_is_running, _descendants(roots)))

    def kill(self) -> None:
        """Kill the programs, and wait up to KILL_TIME for their end. Whoever has started one gets its exit code."""
        # All are stopped first. Otherwise one could start another, or report the death of its child as a success.
        stopped: set[psutil.Process] = set()
        while found := self.running() - stopped:
            self._killed |= found
            _send(found, signal.SIGSTOP)
            stopped |= found
        _send(stopped, signal.SIGKILL)
        deadline = clock.monotonic() + KILL_TIME
        while any(map(_is_running, stopped)) and clock.monotonic() < deadline:
            clock.sleep(POLL_INTERVAL)

    def close(self) -> None:
        """Stop counting new programs as the attempt's."""
        self._is_closed = True

    def _started(self) -> set[psutil.Process]:
        """Return the new children that belong to the attempt. The fork server of multiprocessing stands for its own."""
        if self._is_closed:
            return set()
        children = self._select(_own_children())
        helpers = {each for each in children if each.pid in helper_pids()}
        forked = {each for helper in helpers for each in _children(helper)}
        return ((children - helpers) | forked) - self._earlier

    def _select(self, children: set[psutil.Process]) -> set[psutil.Process]:
        return set()


class ThreadPrograms(Programs):
    """The programs that the calling thread starts, in a process that also does other work."""

    def __init__(self) -> None:
        super().__init__()
        self._thread = threading.current_thread()

    @override
    def _select(self, children: set[psutil.Process]) -> set[psutil.Process]:
        pids = _started_by([self._thread])
        return {each for each in children if each.pid in pids}


class WorkerPrograms(Programs):
    """The programs of an attempt in `db_worker`. Until close(), the worker adopts those whose parent has ended."""

    def __init__(self) -> None:
        super().__init__()
        self._earlier_children = _own_children()
        # Linux gives an orphan to the main thread, and likewise the child of a thread that has ended.
        self._earlier_threads = set(threading.enumerate()) - {threading.current_thread(), threading.main_thread()}
        prctl.adopt_orphans(True)

    @override
    def close(self) -> None:
        super().close()
        prctl.adopt_orphans(False)
        _possible_orphans.update(self._select(_own_children()) - self._earlier_children)
        _reap_orphans()

    @override
    def _select(self, children: set[psutil.Process]) -> set[psutil.Process]:
        frames = sys._current_frames()
        unrelated = _started_by(
            thread
            for thread in threading.enumerate()
            if is_raftlogs(thread) or thread in self._earlier_threads
            if POOL_LOOP not in functions_on_stack(frames.get(thread.ident or 0))
        )
        return {each for each in children if each.pid not in unrelated}


def forbid_new_programs() -> None:
    """Keep the other threads from starting programs. This cannot be undone, so call it only before the process ends."""
    allowed = threading.get_ident()

    def refuse(event: str, arguments: tuple[object, ...]) -> None:
        if event in _STARTING_EVENTS and threading.get_ident() != allowed:
            raise RuntimeError("No program can be started, because a task has exceeded its time_limit in this worker.")

    sys.addaudithook(refuse)


def _reap_orphans() -> None:
    """Remove the zombies of adopted programs. Leave those with an owner, which would take a lost exit code for 0."""
    ended = {each for each in _possible_orphans if not _is_running(each)}
    _possible_orphans.difference_update(ended)
    if not ended:
        return
    owned = helper_pids() | {each.pid for each in multiprocessing.active_children()}
    # isinstance() would evaluate lazy objects.
    owned |= {getattr(each, "pid", None) for each in gc.get_objects() if issubclass(type(each), subprocess.Popen)}
    for process in ended:
        if process.pid not in owned and process.is_running():  # a zombie counts, but not another process with its ID
            with suppress(ChildProcessError):
                os.waitpid(process.pid, os.WNOHANG)


def _own_children(*, recursive: bool = False) -> set[psutil.Process]:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:  # there are none, so most attempts need not read the host's whole process table
        return set()
    return _children(psutil.Process(), recursive=recursive)


def _children(process: psutil.Process, *, recursive: bool = False) -> set[psutil.Process]:
    try:
        return set(process.children(recursive))
    except psutil.Error:
        return set()


def _descendants(roots: set[psutil.Process]) -> set[psutil.Process]:
    """Return the descendants of all roots. psutil's children() would read the host's process table for each root."""
    if not roots:
        return set()
    by_parent: defaultdict[int, list[psutil.Process]] = defaultdict(list)
    for pid in psutil.pids():
        with suppress(psutil.Error):  # it has ended, or this user may not see it
            process = psutil.Process(pid)
            by_parent[process.ppid()].append(process)
    found: set[psutil.Process] = set()
    pending = [root for root in roots if root.is_running()]  # another process may have got a root's ID meanwhile
    while pending:
        children = by_parent.pop(pending.pop().pid, [])
        found.update(children)
        pending += children
    return found


def _started_by(threads: Iterable[threading.Thread]) -> set[int]:
    """Return the IDs of the threads' children. Only Linux lists them."""
    pids: set[int] = set()
    for thread in threads:
        with suppress(OSError):
            pids.update(map(int, Path(f"/proc/self/task/{thread.native_id}/children").read_bytes().split()))
    return pids


def _is_running(process: psutil.Process) -> bool:
    """Return whether any thread of the process remains. It is shown as a zombie once its main thread has ended."""
    try:
        return bool(process.is_running() and (process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1))
    except psutil.Error:
        return False


def _send(processes: Iterable[psutil.Process], number: int) -> None:
    for process in processes:
        with suppress(psutil.Error):  # it has ended, or belongs to another user and is only waited for
            process.send_signal(number)
