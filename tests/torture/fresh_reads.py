"""The workload `fresh-reads`: every query sees each write that any host has acknowledged or shown (rule: read leases).

The clients check their own reads (fresh_reads_client.py). The run continues until they have checked enough of them. It
also measures for how long writes stop when a node is killed.
"""

import itertools
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar, Final

from raftlog.testing.processes import ProcessCluster
from tests.torture.clients import Launch
from tests.torture.fresh_reads_client import BY_LEASE, WAYS, Board, Work
from tests.torture.nemesis import Strike
from tests.torture.options import Options
from tests.torture.report import Report
from tests.torture.workload import Workload

SHOWN: Final = 5  # stale reads
KILLS: Final = ("kill_leader", "kill_follower")
IN_FLIGHT: Final = 0.2  # seconds after a kill within which the writes that it did not affect are acknowledged


class FreshReads(Workload):
    """Plain queries of busy and of rarely written tables on every host. None may miss an acknowledged write."""

    settings = {"PROPOSAL_TIMEOUT": 3.0}
    kinds: ClassVar[tuple[str, ...]] = (
        *KILLS,
        *("pause", "pause_leader", "pause_client"),
        *("isolate", "isolate_leader", "deaf", "flapping"),
        "transfer",
    )
    fault_seconds = 2.0  # longer than a lease and an election
    mutations: ClassVar[tuple[str, ...]] = ("commit-passes-holders",)

    def __init__(self, cluster: ProcessCluster, options: Options) -> None:
        super().__init__(cluster, options)
        self._board = Board(self.directory, self.count_hosts(), options.threads)
        self._slots: dict[str, int] = {}  # by client

    def count_clients(self) -> int:
        return len(self.cluster)

    def count_hosts(self) -> int:
        return len(self.cluster)

    def _work(self, name: str, host: int) -> Work:
        return Work(name, host, self.count_hosts(), self.options.threads, self.options.seed, str(self.directory))

    def launch(self, name: str, slot: int) -> Launch:
        self._slots[name] = slot
        return Launch(list(self.cluster)[slot], "tests.torture.fresh_reads_client", self._work(name, slot))

    def start(self) -> None:
        self.prepare(f"from tests.torture.fresh_reads_client import fill; fill({self.count_hosts()})")
        self.clients.start()

    def _checked(self) -> int:
        figures = self._board.figures()
        return sum(figures[way] for way in WAYS)

    def _lines(self, suffix: str) -> list[str]:
        return [line for path in sorted(self.directory.glob(f"*.{suffix}")) for line in path.read_text().splitlines()]

    def progress(self) -> str:
        return f"{self._checked():,} reads, {self._board.figures()[BY_LEASE]:,} by lease"

    def last_acknowledged(self) -> float:
        """A round begins only when every host works again, or its kill might leave no majority."""
        newest = [0.0] * len(self.cluster)
        for name, slot in self._slots.items():
            path = self.directory / f"{name}.writes"
            newest[slot] = max([newest[slot], *map(float, path.read_text().split()[-1:] if path.exists() else ())])
        return min(newest)

    def is_finished(self) -> bool:
        return self._checked() >= self.options.reads or bool(self._lines("stale"))

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        writes, stale = sorted(map(float, self._lines("writes"))), self._lines("stale")
        report.figures = {"writes": len(writes), "reads checked": self._checked(), **self._board.figures()}
        for kind in KILLS:
            if pauses := [write_pause(writes, strike.started_at) for strike in strikes if strike.kind == kind]:
                report.figures[f"ms without a write after {kind}, median"] = round(1000 * statistics.median(pauses))
                report.figures[f"ms without a write after {kind}, longest"] = round(1000 * max(pauses))
        problems = [f"{len(stale):,} stale reads:\n  " + "\n  ".join(stale[:SHOWN])] if stale else []
        if self.options.leases and not report.figures[BY_LEASE]:
            problems.append("no read was answered by the lease alone, so the run has not tested leases")
        return problems


def write_pause(writes: Sequence[float], killed_at: float) -> float:
    """The seconds without an acknowledged write that a kill has caused. `writes` has their moments, in order."""
    moments = [killed_at, *(moment for moment in writes if moment > killed_at)]
    pauses = [after - before for before, after in itertools.pairwise(moments) if before < killed_at + IN_FLIGHT]
    return max(pauses, default=0.0)
