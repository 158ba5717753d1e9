"""An application process of the workload `reads`: threads that write and read registers until stdin ends.

Each thread records a history. At the end, all of them go into NODE.history, with one operation a line.
"""

import contextlib
import math
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from raftlog.exceptions.base import NotInLog
from raftlog.utils import clock
from tests.checkers.history import History
from tests.torture.worker_threads import client_main, note_acknowledged, run_threads

STALENESS = 0.5  # seconds, for the reads with max_staleness()
READ_TIMEOUT = 1.0  # seconds
THINK = 0.01  # seconds between two operations of a thread, at most


class Work(msgspec.Struct):
    """The work of a process, which clients.py sends as one line of JSON."""

    node: str
    seed: int
    threads: int
    registers: list[str]
    directory: str
    barrier: bool  # False with the planted bug, which reads the local database at once


class Worker:
    """One thread. All writes have different values, so that a value identifies its write."""

    def __init__(self, work: Work, number: int) -> None:
        self.work = work
        self.name = f"{work.node}{number}"
        self.rng = random.Random(f"{work.seed}/{self.name}")
        self.history = History()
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
        except NotInLog, raftlog.exceptions.TransactionConflict:
            self.history.forget(operation)
        except raftlog.exceptions.OutcomeUnknown:
            pass  # the operation has no answer, and may take effect at any time or never
        else:
            self.history.complete(operation, None, at=clock.monotonic())
            note_acknowledged(self.work.directory)

    def _read(self, register: str, action: str) -> None:
        import raftlog
        from tests.torture.torture_site.models import Pair

        operation = self.history.invoke(self.name, action, key=register, at=clock.monotonic())
        try:
            with self._barrier(action):
                value = int(Pair.objects.values_list("value", flat=True).get(pk=register))
        except raftlog.exceptions.ReadNotConfirmed:
            self.history.forget(operation)
        else:
            self.history.complete(operation, value, at=clock.monotonic())

    def _barrier(self, action: str) -> Any:
        import raftlog

        if not self.work.barrier:
            return raftlog.max_staleness(math.inf)
        if action == "read" and self.rng.random() < 0.5:
            return contextlib.nullcontext()  # a plain query is linearizable too
        if action == "read":
            return raftlog.linearizable(timeout=READ_TIMEOUT)
        return raftlog.max_staleness(STALENESS, timeout=READ_TIMEOUT)


def run(work: Work, stopping: Callable[[], bool]) -> None:
    workers = [Worker(work, number) for number in range(work.threads)]
    run_threads([worker.run for worker in workers], stopping)
    operations = [operation for worker in workers for operation in worker.history]
    Path(work.directory, f"{work.node}.history").write_text(History(operations).to_json_lines())


if __name__ == "__main__":
    client_main(Work, run)
