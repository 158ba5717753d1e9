"""An application process of the trial `reads`, beside one node: threads that write and read registers until stdin ends.

Each thread records a history. All of them go into the file that the work names, with one operation a line.
"""

from __future__ import annotations

import contextlib
import random
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from raftlog.runtime import clock
from tests.checkers.history import History
from tests.torture.worker_threads import client_main, run_threads

STALENESS = 0.5  # seconds, for the reads with max_staleness()
READ_TIMEOUT = 1.0  # seconds
THINK = 0.01  # seconds between two operations of a thread, at most


class Work(msgspec.Struct):
    """The work of a process, which the trial sends as one line of JSON."""

    node: str
    seed: int
    threads: int
    registers: list[str]
    record: str
    barrier: bool  # False in the trial's mutation, which reads the local database at once


class Worker:
    """One thread. All writes have different values, so that a value identifies its write."""

    def __init__(self, work: Work, number: int) -> None:
        self.work = work
        self.name = f"{work.node}{number}"
        self.rng = random.Random(f"{work.seed}/{self.name}")
        self.history = History()
        self.refused = 0  # calls that certainly had no effect, and are not in the history
        # This thread writes the numbers after `_base`. Node b's thread 3 begins at 203 * 10**8.
        self._base = ((ord(work.node[0]) - ord("a") + 1) * 100 + number) * 10**8
        self._writes = 0

    def run(self, stopping: Callable[[], bool]) -> None:
        from django.db import connections

        try:
            while not stopping():
                clock.sleep(self.rng.uniform(0, THINK))
                register = self.rng.choice(self.work.registers)
                chance = self.rng.random()
                if chance < 0.3:
                    self._write(register)
                else:
                    self._read(register, "read" if chance < 0.85 else "bounded_read")
        finally:
            connections.close_all()

    def _write(self, register: str) -> None:
        import raftlog
        from tests.torture.torture_site.models import Pair

        self._writes += 1
        value = self._base + self._writes
        operation = self.history.invoke(self.name, "write", value, key=register, at=clock.monotonic())
        try:
            Pair.objects.filter(pk=register).update(value=str(value))
        except (raftlog.NotProposed, raftlog.TransactionConflict):
            self.refused += 1
            self.history.forget(operation)
        except raftlog.OutcomeUnknown:
            pass  # the operation has no answer, and may take effect at any time or never
        else:
            self.history.complete(operation, None, at=clock.monotonic())

    def _read(self, register: str, action: str) -> None:
        import raftlog
        from tests.torture.torture_site.models import Pair

        operation = self.history.invoke(self.name, action, key=register, at=clock.monotonic())
        try:
            with self._barrier(action):
                value = int(Pair.objects.values_list("value", flat=True).get(pk=register))
        except raftlog.ReadNotConfirmed:
            self.refused += 1
            self.history.forget(operation)
        else:
            self.history.complete(operation, value, at=clock.monotonic())

    def _barrier(self, action: str) -> Any:
        import raftlog

        if not self.work.barrier:
            return contextlib.nullcontext()
        if action == "read":
            return raftlog.linearizable(timeout=READ_TIMEOUT)
        return raftlog.max_staleness(STALENESS, timeout=READ_TIMEOUT)


def run(work: Work, stopping: Callable[[], bool]) -> None:
    workers = [Worker(work, number) for number in range(work.threads)]
    sys.stdout.write("ready\n")
    sys.stdout.flush()
    run_threads([worker.run for worker in workers], stopping)
    operations = [operation for worker in workers for operation in worker.history]
    Path(work.record).write_text(History(operations).to_json_lines())
    sys.stdout.write(f"{sum(worker.refused for worker in workers)}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    client_main(Work, run)
