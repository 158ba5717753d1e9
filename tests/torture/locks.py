"""The workload `locks`: no two contenders hold the lock at once, although leaders and contenders are killed.

The contenders write down, on this machine's one clock, each moment at which `lease.check()` passed. The moments of two
tokens must never interleave, and tokens must grow with time: that is what a lease promises, whatever is killed.
"""

import itertools
import random
import signal
import threading
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from raftlog.testing.processes import ProcessCluster
from raftlog.utils import clock
from tests.torture.clients import Launch
from tests.torture.locks_client import TTL, LockWork
from tests.torture.nemesis import Strike
from tests.torture.options import Options
from tests.torture.report import Report
from tests.torture.workload import Workload


class Held(NamedTuple):
    """The first and the last time at which a contender surely held the lock with this token."""

    first: float
    last: float
    token: int
    who: str


class Locks(Workload):
    """Contenders for one lock of raftlog.contrib.locks. No two leases may be valid at once."""

    settings_module = "tests.torture.torture_site.locks_settings"
    kinds = ("kill_leader", "kill_client")
    mutations = ("local-clock-after", "no-expiry")

    def __init__(self, cluster: ProcessCluster, options: Options) -> None:
        super().__init__(cluster, options)
        self._rng = random.Random(f"locks/{options.seed}")
        self._stopping = threading.Event()
        # The schedule's pauses are too rare and too late to hit a request in flight.
        self._pauser = threading.Thread(target=self._pause_contenders, name="pauser", daemon=True)
        self._pauses = 0

    def launch(self, name: str, slot: int) -> Launch:
        work = LockWork(name, self.options.seed, self.options.threads, str(self.directory))
        return Launch(list(self.cluster)[slot % len(self.cluster)], "tests.torture.locks_client", work)

    def start(self) -> None:
        super().start()
        self._pauser.start()

    def _pause_contenders(self) -> None:
        while not self._stopping.wait(self._rng.uniform(0, 1.5 * TTL)):
            name, pause = self._victim()
            self.clients.send_signal(name, signal.SIGSTOP)
            clock.sleep(pause * TTL)
            self.clients.resume(name)
            self._pauses += bool(name)

    def _victim(self) -> tuple[str, float]:
        """The process to pause, and for how many times the ttl.

        It is the next one that asks or renews, the last holder, or any other. A process that asks stays paused until
        another has the lock, but not until its own proposal times out.
        """
        dice, pause = self._rng.random(), self._rng.uniform(0.9, 1.6)
        if dice < 0.5:
            return self._next_to_send("asking"), self._rng.uniform(1.05, 1.3)
        if dice < 0.65:
            return self._next_to_send("renewing"), pause
        if dice < 0.8:
            return self._name_in("holder"), pause
        return self.clients.any_name(self._rng), pause

    def _next_to_send(self, what: str) -> str:
        (self.directory / what).unlink(missing_ok=True)
        until = clock.monotonic() + 2 * TTL
        while not (name := self._name_in(what)) and clock.monotonic() < until:
            clock.sleep(0.001)
        return name or self.clients.any_name(self._rng)

    def _name_in(self, file: str) -> str:
        path = self.directory / file
        return path.read_text() if path.exists() else ""

    def stop(self) -> list[str]:
        self._stopping.set()
        self._pauser.join()
        return super().stop()

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        figures, problems = judge(read_logs(self.directory))
        report.figures = figures | {"contenders paused": self._pauses}
        return problems


Logs = dict[str, list[tuple[str, int, float]]]


def read_logs(directory: Path) -> Logs:
    """Contender -> its lines as (letter, token, time), without the incomplete last line of a killed contender."""
    logs: Logs = {}
    for path in sorted(directory.glob("*.leases")):
        lines = path.read_text().split("\n")[:-1]
        logs[path.stem] = [(letter, int(token), float(at)) for letter, token, at in (line.split() for line in lines)]
    return logs


def judge(logs: Logs) -> tuple[dict[str, int], list[str]]:
    """Return figures and violations. The times of valid leases must never overlap, and the tokens must grow."""
    held: list[Held] = []
    counts: Counter[str] = Counter()
    for who, lines in logs.items():
        counts.update(letter for letter, _, _ in lines)
        moments: dict[int, list[float]] = {}
        for letter, token, at in lines:
            if letter == "C":
                moments.setdefault(token, []).append(at)
        held += [Held(min(ats), max(ats), token, who) for token, ats in moments.items()]
    held.sort()
    problems = []
    for before, after in itertools.pairwise(held):
        if before.last >= after.first:
            problems.append(
                f"two valid leases: token {before.token} of {before.who} until {before.last:.3f}, "
                f"token {after.token} of {after.who} from {after.first:.3f}"
            )
        if before.token >= after.token:
            problems.append(f"token {after.token} of {after.who} came after token {before.token} of {before.who}")
    if not held:
        problems.append("nobody ever held the lock")
    figures = {
        "leases": len(held),
        "checks passed": counts["C"],
        "leases lost": counts["L"],
        "waits timed out": counts["T"],
        "errors": counts["F"],
        "writes": counts["W"],
        "writes refused by the resource": counts["R"],
    }
    return figures, problems
