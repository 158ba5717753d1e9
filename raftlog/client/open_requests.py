"""Tells `raft drain` which requests the processes of this host are still serving.

The command asks by creating a file in the data directory. While a process has open requests, one of its threads looks
for that file, and appends a line for each request.
"""

import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final
from weakref import WeakKeyDictionary

import msgspec

from raftlog.apply.metadata.sessions import this_program
from raftlog.raft.log.access import own_as_directory
from raftlog.raft.log.markers import OPEN_REQUESTS
from raftlog.utils import clock, forks

INTERVAL: Final = 0.5  # seconds between two checks for the file


class OpenRequest(msgspec.Struct):
    key: str  # the same in each line about this request
    name: str
    program: str
    seconds: float


class OpenRequests:
    """The open requests of this process. Thread-safe without a lock, because each change is one atomic call."""

    def __init__(self) -> None:
        self._start_over()
        forks.in_child(self._start_over)

    def _start_over(self) -> None:
        self._began_at: WeakKeyDictionary[object, float] = WeakKeyDictionary()  # a request may end with its thread
        self._running = threading.Lock()  # held while the thread exists

    def add(self, request: object, data_dir: Path) -> None:
        """Report `request`, by its string, until discard() or until it is garbage collected."""
        self._began_at[request] = clock.monotonic()
        self._start(data_dir)

    def discard(self, request: object) -> None:
        self._began_at.pop(request, None)

    def has_any(self) -> bool:
        return bool(self._began_at)

    def _start(self, data_dir: Path) -> None:
        if self._running.acquire(blocking=False):
            with suppress(RuntimeError):  # the interpreter is exiting
                threading.Thread(target=self._run, args=(data_dir,), name="raftlog-open-requests", daemon=True).start()

    def _run(self, data_dir: Path) -> None:
        running = self._running
        while self._began_at and running is self._running:  # a greenlet continues in a forked child
            clock.sleep(INTERVAL)
            with suppress(OSError):  # usually because nobody is asking
                self._report(data_dir / OPEN_REQUESTS)
        running.release()
        if self._began_at:
            self._start(data_dir)

    def _report(self, path: Path) -> None:
        with open(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW), "wb", buffering=0) as file:
            for reference in self._began_at.keyrefs():
                if (request := reference()) is not None and (began_at := self._began_at.get(request)) is not None:
                    key, seconds = f"{os.getpid()} {began_at}", clock.monotonic() - began_at
                    file.write(msgspec.json.encode(OpenRequest(key, str(request), this_program(), seconds)) + b"\n")


of_this_process: Final = OpenRequests()


def collect_open_requests(data_dir: Path) -> list[OpenRequest]:
    """Ask all processes of this host, which takes over a second. Return the oldest request first. Raises OSError."""
    path = data_dir / OPEN_REQUESTS
    path.unlink(missing_ok=True)
    with open(os.open(path, os.O_RDONLY | os.O_CREAT | os.O_EXCL, 0o600), "rb") as file:
        try:
            own_as_directory(file.fileno(), str(path))
            with suppress(OSError):  # for a web server that shares the data directory through its group
                os.fchown(file.fileno(), -1, data_dir.stat().st_gid)
                os.fchmod(file.fileno(), 0o620)
            clock.sleep(3 * INTERVAL)
        finally:
            path.unlink(missing_ok=True)
        lines = file.read().split(b"\n")[:-1]  # the last one may be incomplete
    requests = {each.key: each for each in (msgspec.json.decode(line, type=OpenRequest) for line in lines)}
    return sorted(requests.values(), key=lambda each: -each.seconds)
