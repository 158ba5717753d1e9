"""The workload `scheduled`: each call takes effect once, never early, and never after its cancellation."""

from collections import Counter, defaultdict
from pathlib import Path
from typing import ClassVar, Final

from tests.torture.clients import Launch
from tests.torture.exactly_once_client import read_journal
from tests.torture.nemesis import Strike
from tests.torture.random_commands_client import RandomWork
from tests.torture.report import Report
from tests.torture.schedule import COMMON, WORKER_FAULTS
from tests.torture.verify import SHOWN, open_database
from tests.torture.workload import SETUP_TIMEOUT, Workload

_WAIT_FOR_CALLS: Final = """
import time
from raftlog.apply.metadata.tables import ScheduledCall
deadline = time.monotonic() + 60
while ScheduledCall.objects.filter(failed_at=0).exists() and time.monotonic() < deadline:
    time.sleep(0.2)
"""


class Scheduled(Workload):
    """Commands and transactions schedule calls, and cancel some of them just when they are due."""

    kinds: ClassVar[tuple[str, ...]] = (*COMMON, *WORKER_FAULTS, "transfer")
    client_module: ClassVar[str] = "tests.torture.scheduled_client"

    def launch(self, name: str, slot: int) -> Launch:
        work = RandomWork(name, str(self.directory / f"{name}.journal"), self.options.threads)
        return Launch(list(self.cluster)[slot % len(self.cluster)], self.client_module, work)

    def stop(self) -> list[str]:
        problems = super().stop()
        self.cluster.running[0].manage("shell", "--no-imports", "--command", _WAIT_FOR_CALLS, timeout=SETUP_TIMEOUT)
        return problems

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        lines = [line for path in self.directory.glob("*.journal") for line in read_journal(path)]
        with open_database(next(iter(databases.values()))) as database:
            rows = database.execute("SELECT reference, value FROM torture_improvised").fetchall()
            left = database.execute("SELECT key, failed_at FROM raftlog_scheduledcall").fetchall()
        events = Counter(event for event, _ in lines)
        report.figures = {
            "scheduled": events["scheduled"],
            "took effect": len(rows),
            "cancelled": events["cancelled"],
            "cancelled too late": events["too-late"],
            "rolled back": events["rolled-back"],
            "failed": sum(bool(int(failed_at)) for _, failed_at in left),
        }
        return judge(lines, [(reference, float(delay)) for reference, delay in rows], [key for key, _ in left])


def judge(lines: list[list[str]], rows: list[tuple[str, float]], left: list[str]) -> list[str]:
    """Return a text for each broken promise.

    Args:
        lines: Those of the clients' journals.
        rows: The reference of each call that has taken effect, and how many seconds after its time.
        left: The references of the calls that are still stored.
    """
    having: dict[str, set[str]] = defaultdict(set)
    for event, reference in lines:
        having[event].add(reference)
    counts = Counter(reference for reference, _ in rows)
    possibly_cancelled = having["cancelling"] - having["too-late"]
    mistakes = {
        "took effect more than once": {reference for reference, count in counts.items() if count > 1},
        "ran early": {reference for reference, delay in rows if delay < 0},
        "took effect although they were cancelled": having["cancelled"] & counts.keys(),
        "took effect although they were rolled back": having["rolled-back"] & counts.keys(),
        "never took effect": having["scheduled"] - possibly_cancelled - counts.keys(),
        "are still stored": set(left),
    }
    return [
        f"{len(names)} calls {what}: {', '.join(sorted(names)[:SHOWN])}" for what, names in mistakes.items() if names
    ]
