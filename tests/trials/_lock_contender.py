"""A process of the trial `locks`: threads that want one lock, and write down every moment at which they surely held it.

    python -m tests.trials._lock_contender '{"name": …, "folder": …, "threads": …, "ttl": …, …}'

It runs until its stdin is closed. locks.py starts it with the keys of Crowd._start(), and reads its files at the end.
Each thread writes lines to a file of its own: a letter, the token, and the time. The time is read *before* the check
that the line reports. The letters mean:

- A: asked for the lock. E: entered. X: left.
- C: lease.check() passed. L: lease.check() raised.
- T: did not get the lock in time. F: another error.
- W: the resource accepted a write. R: the resource refused it.
"""

from __future__ import annotations

import fcntl
import json
import os
import random
import sys
import threading
from pathlib import Path
from typing import Any

import django

from raftlog.runtime import clock

WAITS = (1.0, 5.0, 20.0)  # seconds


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


class Contender(threading.Thread):
    """One thread that asks for the lock, holds it for a while, and leaves it, until `stopping` is set."""

    def __init__(self, options: dict[str, Any], number: int, stopping: threading.Event) -> None:
        super().__init__()
        self.options = options
        self.rng = random.Random(f"{options['seed']}:{number}")
        self.stopping = stopping
        path = Path(options["folder"]) / f"{options['process']}-{number}.log"
        self.file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        self.holder = Path(options["folder"]) / "holder"  # the trial reads it to find the process to stop
        self.resource = Resource(Path(options["folder"]) / "resource")

    def say(self, letter: str, token: int = 0, at: float | None = None) -> None:
        at = clock.monotonic() if at is None else at
        os.write(self.file, f"{letter} {token} {at:.6f}\n".encode())

    def run(self) -> None:
        while not self.stopping.is_set():
            self.attempt()
            self.stopping.wait(self.rng.uniform(0, 0.3))

    def attempt(self) -> None:
        import raftlog
        from raftlog.contrib import locks
        from raftlog.exceptions import RaftlogError

        self.say("A")
        try:
            with raftlog.lock(self.options["name"], ttl=self.options["ttl"], wait=self.rng.choice(WAITS)) as lease:
                self.say("E", lease.token)
                self.holder.write_text(str(self.options["number"]))
                self.hold(lease)
        except locks.LockNotAcquired:
            self.say("T")
        except locks.LockLost:
            self.say("X")
        except RaftlogError as error:
            self.say("F")
            sys.stderr.write(f"{type(error).__name__}: {error}\n")
        else:
            self.say("X")

    def hold(self, lease: Any) -> None:
        is_long = self.rng.random() < 0.3
        until = clock.monotonic() + self.rng.uniform(0, 1.5 * self.options["ttl"] if is_long else 0.05)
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


def tell_of_messages(options: dict[str, Any]) -> None:
    """Write a file before each renewal, and before each acquire that can succeed. The trial then stops this process."""
    from raftlog.contrib.locks.acquire import Attempt
    from raftlog.contrib.locks.renew import Renewer

    renew, arguments = Renewer._renew, Attempt.arguments
    folder, number = Path(options["folder"]), str(options["number"])

    def renewing(self: Renewer, due: dict[str, Any]) -> None:
        (folder / "renewing").write_text(number)
        renew(self, due)

    def asking(self: Attempt) -> dict[str, Any]:
        if self._claims and not self._claims[0].token and self._claims[0].owner == self.owner:
            (folder / "asking").write_text(number)
        return arguments(self)

    Renewer._renew = renewing  # type: ignore[method-assign]
    Attempt.arguments = asking  # type: ignore[method-assign]


def mutate(name: str) -> None:
    """Break the lease as a careless implementation would."""
    from raftlog.contrib.locks.lease import Lease

    if name == "local-clock-after":  # counts the ttl from the answer, not from the question
        make, renewed = Lease.__init__, Lease.renewed

        def made(self: Lease, *, sent_at: float, **arguments: Any) -> None:
            make(self, sent_at=clock.monotonic(), **arguments)

        Lease.__init__ = made  # type: ignore[method-assign]
        Lease.renewed = lambda self, sent_at: renewed(self, clock.monotonic())  # type: ignore[method-assign]
    elif name == "no-expiry":  # the lease ends only if a renewal fails
        Lease._remaining = lambda self: 0.0 if self._lost else self.ttl  # type: ignore[method-assign]
    elif name:
        raise SystemExit(f"no such mutation: {name}")


def main() -> None:
    options = json.loads(sys.argv[1])
    django.setup()
    mutate(options["mutation"])
    tell_of_messages(options)
    stopping = threading.Event()
    threads = [Contender(options, number, stopping) for number in range(options["threads"])]
    for thread in threads:
        thread.start()
    sys.stdin.read()  # until the trial closes it
    stopping.set()
    for thread in threads:
        thread.join()


if __name__ == "__main__":
    main()
