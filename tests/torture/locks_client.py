"""A process of the workload `locks`: threads that want one lock, and write down when they surely held it.

Each thread writes lines to a file of its own: a letter, the token, and the time. The time is read *before* the check
that the line reports. The letters mean:

- A: asked for the lock. E: entered. X: left.
- C: lease.check() passed. L: lease.check() raised.
- T: did not get the lock in time. F: another error.
- W: the resource accepted a write. R: the resource refused it.
"""

import fcntl
import os
import random
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from raftlog.utils import clock
from tests.torture.worker_threads import client_main, note_acknowledged, run_threads

WAITS = (1.0, 5.0, 20.0)  # seconds
TTL = 1.5  # seconds


class LockWork(msgspec.Struct):
    name: str  # of this process
    seed: int
    threads: int
    directory: str


class Resource:
    """The resource that the lock protects, outside of raftlog. It is a file with the newest token so far."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def write(self, token: int) -> bool:
        """Write with this token. Returns False if the resource has seen a newer one."""
        with self.path.open("a+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.seek(0)
            newest = int(file.read() or 0)
            if token < newest:
                return False
            file.truncate(0)
            file.write(str(token))
        return True


class Contender:
    """One thread that asks for the lock, holds it for a while, and leaves it, again and again."""

    def __init__(self, work: LockWork, number: int) -> None:
        self.work = work
        self.rng = random.Random(f"{work.seed}/{work.name}/{number}")
        path = Path(work.directory, f"{work.name}-{number}.leases")
        self.file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self.holder = Path(work.directory, "holder")  # locks.py reads it to find the process to pause
        self.resource = Resource(Path(work.directory, "resource"))

    def say(self, letter: str, token: int = 0, at: float | None = None) -> None:
        at = clock.monotonic() if at is None else at
        os.write(self.file, f"{letter} {token} {at:.6f}\n".encode())

    def run(self, stopping: Callable[[], bool]) -> None:
        while not stopping():
            self.attempt()
            clock.sleep(self.rng.uniform(0, 0.3))

    def attempt(self) -> None:
        from raftlog.contrib.locks import lock
        from raftlog.exceptions import LockLost, LockNotAcquired, RaftlogError

        self.say("A")
        try:
            with lock("contended", ttl=TTL, timeout=self.rng.choice(WAITS)) as lease:
                self.say("E", lease.token)
                self.holder.write_text(self.work.name)
                note_acknowledged(self.work.directory)
                self.hold(lease)
        except LockNotAcquired:
            self.say("T")
        except LockLost:
            self.say("X")
        except RaftlogError as error:
            self.say("F")
            sys.stderr.write(f"{type(error).__name__}: {error}\n")
        else:
            self.say("X")

    def hold(self, lease: Any) -> None:
        is_long = self.rng.random() < 0.3
        until = clock.monotonic() + self.rng.uniform(0, 1.5 * TTL if is_long else 0.05)
        while True:
            at = clock.monotonic()
            try:
                lease.check()
            except Exception:
                self.say("L", lease.token, at)
                if self.rng.random() < 0.5:  # like a careless program: the resource must refuse the write
                    self.say("W" if self.resource.write(lease.token) else "R", lease.token)
                raise
            self.say("C", lease.token, at)
            if at >= until:
                break
            clock.sleep(self.rng.uniform(0, 0.02))
        self.say("W" if self.resource.write(lease.token) else "R", lease.token)


def tell_of_messages(work: LockWork) -> None:
    """Write a file before each renewal, and before each acquire that can succeed. It causes a pause."""
    from raftlog.contrib.locks.acquire import Attempt
    from raftlog.contrib.locks.renew import Renewer

    renew, arguments = Renewer._renew, Attempt.arguments

    def renewing(self: Renewer, due: dict[str, Any]) -> None:
        Path(work.directory, "renewing").write_text(work.name)
        renew(self, due)

    def asking(self: Attempt, is_poller: bool = True) -> dict[str, Any]:
        if self._claims and not self._claims[0].token and self._claims[0].owner == self.owner:
            Path(work.directory, "asking").write_text(work.name)
        return arguments(self, is_poller)

    Renewer._renew = renewing  # type: ignore[method-assign]
    Attempt.arguments = asking  # type: ignore[method-assign]


def run(work: LockWork, stopping: Callable[[], bool]) -> None:
    tell_of_messages(work)
    run_threads([Contender(work, number).run for number in range(work.threads)], stopping)


if __name__ == "__main__":
    client_main(LockWork, run)
