"""The workload `random-commands`: a command that no two runs agree on, and that often fails or ends its worker.

Each acknowledged call must have one row, with the values that its caller got. A failed call must have none. A hook runs
at most once, and only for a call with a row.
"""

from collections import Counter
from pathlib import Path
from typing import ClassVar

from tests.torture.clients import Launch
from tests.torture.exactly_once_client import read_journal
from tests.torture.nemesis import Strike
from tests.torture.random_commands_client import RandomWork
from tests.torture.report import Report
from tests.torture.schedule import COMMON
from tests.torture.verify import SHOWN, open_database
from tests.torture.workload import Workload


class RandomCommands(Workload):
    """Commands that use the clock and random numbers, raise anything, loop or kill their process."""

    kinds: ClassVar[tuple[str, ...]] = (*COMMON, "transfer")

    def launch(self, name: str, slot: int) -> Launch:
        work = RandomWork(name, str(self.directory / f"{name}.journal"), self.options.threads)
        return Launch(list(self.cluster)[slot % len(self.cluster)], "tests.torture.random_commands_client", work)

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        lines = [line for path in self.directory.glob("*.journal") for line in read_journal(path)]
        with open_database(next(iter(databases.values()))) as database:
            rows = database.execute("SELECT reference, value FROM torture_improvised").fetchall()
            hooks = [reference for (reference,) in database.execute("SELECT reference FROM torture_marker")]
            (counted,) = database.execute("SELECT total(value) FROM torture_counter").fetchone()
        kinds = Counter(kind for kind, *_ in lines)
        report.figures = {
            "calls": kinds["?"],
            "acknowledged": kinds["="],
            "of unknown outcome": kinds["?"] - kinds["="] - kinds["!"],
            "rows": len(rows),
            "rows of hooks": len(hooks),
            **Counter(f"raised {rest[0]}" for kind, _, *rest in lines if kind == "!"),
        }
        return judge(lines, rows, hooks, int(counted))


def judge(lines: list[list[str]], rows: list[tuple[str, str]], hooks: list[str], counted: int) -> list[str]:
    """Return a text for each broken promise. `lines` are those of the clients' journals."""
    values = dict(rows)
    mistakes = {
        "took effect more than once": [name for name, count in Counter(name for name, _ in rows).items() if count > 1],
        "lack the row that their caller got": [
            name for kind, name, *rest in lines if kind == "=" and values.get(name) != rest[0]
        ],
        "took effect although they failed": [name for kind, name, *_ in lines if kind == "!" and name in values],
        "ran a hook twice, or without a commit": [
            name for name, count in Counter(hooks).items() if count > 1 or name not in values
        ],
    }
    problems = [f"{len(names)} calls {what}: {', '.join(names[:SHOWN])}" for what, names in mistakes.items() if names]
    if counted != len(rows):
        problems.append(f"the counter says {counted}, and there are {len(rows)} rows")
    return problems
