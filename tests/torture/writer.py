"""Writes one row after the other through one node, and remembers the outcome of each.

Tests and benchmarks use it while they change a cluster of processes. The nodes need benchmarks.site.
"""

import sqlite3
import threading
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path

from raftlog.client.session import ClientSession
from raftlog.commands.values import codec
from raftlog.exceptions.base import NotInLog
from raftlog.raft.server.ports import APPLIED, NOT_PROPOSED, Proposer
from raftlog.utils import clock

TIMEOUT = 30.0  # seconds that one write may take


class Writer(threading.Thread):
    """Call start(), and stop() at the end. This thread changes the fields, and its starter reads them after stop().

    Only `step` belongs to the starter: it names there what it does to the cluster.
    """

    def __init__(self, proposer: Proposer, name: str = "writer", *, pause: float = 0.0) -> None:
        """`pause` is the time between an answer and the next write, in seconds."""
        super().__init__(name=name, daemon=True)
        self._pause = pause
        # Each value that was written is in one of these: applied, nothing was done, or nobody knows.
        self.acknowledged: list[str] = []
        self.refused: list[str] = []
        self.unknown: list[str] = []
        # Step -> its longest time without an acknowledged write, in seconds.
        self.gaps: dict[str, float] = {}
        self.step = "before"
        self._session = ClientSession(proposer)
        self._ending = threading.Event()

    def run(self) -> None:
        self._session.open(TIMEOUT)
        number, last = 0, clock.monotonic()
        while not self._ending.is_set():
            value = f"{self.name} {number}"
            if self._write(value):
                self.acknowledged.append(value)
                now = clock.monotonic()
                self.gaps[self.step] = max(self.gaps.get(self.step, 0.0), now - last)
                clock.sleep(self._pause)
                last = clock.monotonic()
            number += 1

    def _write(self, value: str) -> bool:
        body = codec.encode_command("bench.write_row", {"value": value})
        try:
            pending = self._session.submit(body, TIMEOUT)
        except NotInLog:
            self.refused.append(value)
            clock.sleep(0.05)  # the node may be down: avoid a busy loop
            return False
        pending.wait(TIMEOUT + 1)
        outcome = self._session.give_up(pending)
        if outcome.status == APPLIED:
            return True
        (self.refused if outcome.status == NOT_PROPOSED else self.unknown).append(value)
        return False

    def stop(self) -> None:
        self._ending.set()
        self.join(TIMEOUT + 5)

    def check(self, databases: Iterable[Path]) -> None:
        """Each database must have every acknowledged write once, and no refused one.

        Raises AssertionError.
        """
        acknowledged, possible = set(self.acknowledged), {*self.acknowledged, *self.unknown}
        for database in databases:
            found = [value for value in rows(database) if value.startswith(f"{self.name} ")]
            if len(found) != len(set(found)):
                raise AssertionError(f"{database}: something was applied twice")
            if lost := acknowledged - set(found):
                raise AssertionError(f"{database}: {len(lost)} acknowledged writes are lost, {sorted(lost)[0]} for one")
            if strange := set(found) - possible:
                raise AssertionError(f"{database}: {sorted(strange)[0]} was refused, and is there")

    def shown(self) -> str:
        gaps = ", ".join(f"{step} {gap * 1000:.0f} ms" for step, gap in self.gaps.items())
        failed = f"{len(self.refused)} refused, {len(self.unknown)} unknown"
        return f"{len(self.acknowledged)} writes ({failed}); longest gap: {gaps}"


def rows(database: Path) -> list[str]:
    """The values of all rows that the writer wrote, in order."""
    with closing(sqlite3.connect(f"file:{database}?mode=ro", uri=True)) as raw:
        return sorted(value for (value,) in raw.execute("SELECT value FROM bench_row"))
