"""The cases of the benchmarks. A case is a function that yields rows, and `load()` finds all of them.

@case("clients", "throughput of blocking clients", seconds=60, quick_seconds=15)
def clients(run: Run) -> Iterator[Row]:
    yield Row("clients", "put", "raftlog", {"clients": 16}, "per second", [9_600.0, 9_400.0])
"""

from __future__ import annotations

import dataclasses
import importlib
import pkgutil
import statistics
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import benchmarks

FLOOR = "floor"  # the system of a row that says what the machine itself takes


@dataclasses.dataclass(frozen=True)
class Row:
    """One figure.

    Args:
        case: the name of the case that measured it.
        name: the measured operation.
        system: the measured system: "raftlog", "etcd", …, or FLOOR.
        params: the circumstances, such as {"clients": 16}.
        unit: "per second", "ms", "MiB", … A higher figure is better if the unit ends in "per second".
        values: one for each repeat. There are none if it could not be measured, and `note` says why.
        beside: another system, or "". The ratio is made with its row of the same name, params and unit.
        note: a remark for the reader.
    """

    case: str
    name: str
    system: str
    params: dict[str, Any]
    unit: str
    values: list[float]
    beside: str = ""
    note: str = ""

    @property
    def median(self) -> float | None:
        return statistics.median(self.values) if self.values else None

    @property
    def key(self) -> tuple[Any, ...]:
        """Rows of different systems with the same key are compared."""
        return (self.case, self.name, self.unit, *sorted((name, str(value)) for name, value in self.params.items()))

    @property
    def higher_is_better(self) -> bool:
        return self.unit.endswith("per second")


def not_measured(case: str, name: str, system: str, unit: str, why: str, params: dict[str, Any] | None = None) -> Row:
    """The row of a figure that cannot be measured here."""
    return Row(case, name, system, params or {}, unit, [], note=f"not measured: {why}")


def last_line(error: BaseException) -> str:
    """The last line of an error or traceback, for a note."""
    return (str(error).strip() or type(error).__name__).splitlines()[-1][:200]


class Gathered:
    """Collects the rows of a case. Its systems are measured in turn, repeat by repeat."""

    def __init__(self, case: str) -> None:
        self._case = case
        self._rows: dict[tuple[Any, ...], Row] = {}

    def add(
        self,
        name: str,
        system: str,
        params: dict[str, Any],
        unit: str,
        value: float,
        *,
        beside: str = "",
        note: str = "",
    ) -> None:
        """Add the figure of one repeat. Different notes are joined."""
        row = Row(self._case, name, system, params, unit, [], beside, note)
        there = self._rows.setdefault((system, *row.key), row)
        there.values.append(value)
        if note and note not in there.note:
            self._rows[(system, *row.key)] = dataclasses.replace(
                there, note="; ".join(filter(None, [there.note, note]))
            )

    def rows(self) -> list[Row]:
        """All rows, in the order of their first repeats."""
        return list(self._rows.values())


@dataclasses.dataclass
class Run:
    """The options of a run, for the thread that runs the case.

    Args:
        quick: measure fewer circumstances, with one repeat.
        repeats: how often each figure is measured.
        seconds: of one measurement.
        directory: an empty directory on a real file system. It is removed after the case.
        minutes: of the case "soak".
        rows, engines, steps: of the case "large". No steps means all.
        tell: shows one line of progress.
    """

    quick: bool
    repeats: int
    seconds: float
    directory: Path
    minutes: float = 30.0
    tell: Callable[[str], None] = lambda text: None
    rows: int = 1_000_000
    engines: Sequence[str] = ("sqlite3", "postgresql")
    steps: Sequence[str] = ()

    def note(self, text: str) -> None:
        self.tell(text)


Measure = Callable[[Run], Iterator[Row]]


@dataclasses.dataclass(frozen=True)
class Case:
    """`seconds` and `quick_seconds` are the expected duration."""

    name: str
    text: str
    seconds: float
    quick_seconds: float
    measure: Measure
    by_default: bool = True
    in_quick: bool = True

    def runs(self, quick: bool) -> bool:
        """Whether the case runs without being named."""
        return self.by_default and (self.in_quick or not quick)


_cases: dict[str, Case] = {}


def case(
    name: str,
    text: str,
    *,
    seconds: float,
    quick_seconds: float,
    by_default: bool = True,
    in_quick: bool = True,
) -> Callable[[Measure], Measure]:
    """Register a case. Raises ValueError if another module has a case of that name.

    Args:
        by_default: if False, the case runs only if --only names it.
        in_quick: if False, the case does not run with --quick, unless --only names it.
    """

    def register(measure: Measure) -> Measure:
        there = _cases.get(name)
        if there is not None and there.measure.__module__ != measure.__module__:
            raise ValueError(f"there are two cases named {name!r}: {there.measure.__module__}, {measure.__module__}")
        _cases[name] = Case(name, text, seconds, quick_seconds, measure, by_default, in_quick)
        return measure

    return register


def load() -> dict[str, Case]:
    """All cases by name. A module has cases if one of its lines begins with "@case("."""
    for module in pkgutil.iter_modules(benchmarks.__path__):
        source = Path(benchmarks.__path__[0]) / f"{module.name}.py"
        if source.exists() and "\n@case(" in source.read_text():
            importlib.import_module(f"benchmarks.{module.name}")
    return dict(_cases)
