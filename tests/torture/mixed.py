"""The workload `mixed`: all kinds of writer take consecutive numbers from one table, while migrations alter it."""

from collections import Counter
from pathlib import Path
from typing import ClassVar

from tests.torture.exactly_once_client import read_journal
from tests.torture.nemesis import Strike
from tests.torture.report import Report
from tests.torture.scheduled import Scheduled
from tests.torture.verify import SHOWN, open_database


class Mixed(Scheduled):
    """Commands, scheduled calls, transactions and holders of a lock write the same rows, beside migrations."""

    settings_module: ClassVar[str] = "tests.torture.torture_site.locks_settings"
    client_module: ClassVar[str] = "tests.torture.mixed_client"

    def start(self) -> None:
        self.prepare("from tests.torture.torture_site.models import Counter\nCounter.objects.create(name='numbers')")
        self.clients.start()

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        lines = [line for path in self.directory.glob("*.journal") for line in read_journal(path)]
        with open_database(next(iter(databases.values()))) as database:
            rows = database.execute("SELECT job, number FROM torture_done").fetchall()
        ends = Counter(way if kind == "=" else f"{way} raised {end}" for kind, way, _, end in lines)
        report.figures = {"rows": len(rows), **dict(sorted(ends.items()))}
        return judge(lines, rows)


def judge(lines: list[list[str]], rows: list[tuple[str, int]]) -> list[str]:
    """Return a text for each broken promise. `lines` are those of the journals, and `rows` are (reference, number)."""
    numbers = dict(rows)
    holders = Counter(number for _, number in rows)
    acknowledged = {name: int(end) for kind, way, name, end in lines if kind == "=" and way != "migration"}
    mistakes = {
        "took effect more than once": [name for name, count in Counter(name for name, _ in rows).items() if count > 1],
        "share a number or follow a gap": [name for name, number in rows if holders[number] > 1 or number > len(rows)],
        "never took effect": [name for name in acknowledged if name not in numbers],
        "returned another number": [
            name for name, got in acknowledged.items() if got not in (0, numbers.get(name, got))
        ],
        "took effect although they failed": [name for kind, _, name, _ in lines if kind == "!" and name in numbers],
        "failed in a correct function": [name for _, _, name, end in lines if end == "CommandFailed"],
    }
    return [f"{len(names)} attempts {what}: {', '.join(names[:SHOWN])}" for what, names in mistakes.items() if names]
