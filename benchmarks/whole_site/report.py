"""Formats the medians of the measurements, as plain tables of all figures or as Markdown tables of ratios."""

import math
from collections.abc import Iterator, Sequence
from statistics import median
from typing import Any, Final, NamedTuple

BASELINE: Final = "postgresql"


class Column(NamedTuple):
    key: str
    digits: int
    meaning: str


COLUMNS: Final = {
    "/s": Column("rate", 0, "successful requests per second"),
    "x PG": Column("ratio", 2, "their ratio to PostgreSQL with standbys in the same run"),
    "p50": Column("p50", 1, "the median request in ms, with all its attempts"),
    "p99": Column("p99", 0, "the 99th percentile"),
    "a": Column("p50_a", 1, "the median on the host of the leader or primary"),
    "b,c": Column("p50_bc", 1, "the median on the other hosts"),
    "again": Column("again", 3, "retries for each writing request"),
    "lock": Column("lock", 3, "how often raftlog's write lock was taken, for each writing request"),
    "errors": Column("errors", 0, "failed requests, in all repeats"),
    "CPU top": Column("cpu_top", 1, "ms of CPU time for each request, of the busiest host's application and servers"),
    "CPU all": Column("cpu_all", 1, "the same for all three hosts"),
    "nodes": Column("cpu_nodes", 1, "the part of that which raftlog's three nodes use"),
    "msgs": Column("msgs", 1, "messages between hosts for each request"),
    "busy": Column("busy", 2, "cores in use. If the machine has many more, the limit is waiting rather than CPU time"),
}
# The Markdown tables. Each cell is a ratio to the baseline, whose own figure has this unit.
RATIOS: Final = {
    "rate": ("Requests per second", "/s"),
    "p50_bc": ("Median request on a follower", " ms"),
    "cpu_top": ("CPU time of the busiest host for a request", " ms"),
}

Row = dict[str, Any]


def medians(rows: Sequence[Row]) -> dict[str, dict[str, dict[str, Row]]]:
    """Combine the repeats, and arrange them by circumstances, workload and system."""
    grouped: dict[str, Any] = {}
    for row in rows:
        circumstances = f"{row['rtt']:g} ms round trip, 3 x {row['clients']} processes"
        systems = grouped.setdefault(circumstances, {}).setdefault(row["workload"], {})
        systems.setdefault(row["system"], []).append(row)
    for systems in (systems for workloads in grouped.values() for systems in workloads.values()):
        for name, repeats in systems.items():
            keys = [column.key for column in COLUMNS.values() if column.key != "ratio"]
            systems[name] = {key: median(row[key] for row in repeats) for key in keys} | {
                "errors": sum(row["errors"] for row in repeats),
                "reasons": repeats[-1]["reasons"],
                "was_late": any(row["late_ms"] > 0.1 + row["rtt"] / 4 for row in repeats),
            }
    return grouped


def _ratio(systems: dict[str, Row], name: str, key: str) -> float:
    return systems[name][key] / (systems.get(BASELINE, {}).get(key) or math.nan)


def as_text(rows: Sequence[Row], *, with_reasons: bool) -> Iterator[str]:
    width = max((len(row["system"]) for row in rows), default=0) + 2
    for circumstances, workloads in medians(rows).items():
        for workload, systems in workloads.items():
            yield f"\n{workload}, {circumstances}"
            yield " " * width + "".join(f"{title:>8}" for title in COLUMNS)
            for name, row in systems.items():
                shown = row | {"ratio": _ratio(systems, name, "rate")}
                cells = "".join(f"{shown[key]:8.{digits}f}" for key, digits, _ in COLUMNS.values())
                yield f"{name:<{width}}{cells}{' the proxy was late' if row['was_late'] else ''}"
                if with_reasons or row["errors"]:
                    yield from (f"{count:>10} x {reason}" for reason, count in row["reasons"].items())


def as_markdown(rows: Sequence[Row]) -> Iterator[str]:
    for circumstances, workloads in medians(rows).items():
        names = list(dict.fromkeys(name for systems in workloads.values() for name in systems))
        for key, (title, unit) in RATIOS.items():
            yield f"\n{title}, as a ratio to {BASELINE} ({circumstances}):\n"
            yield f"| Workload | {' | '.join(names)} |"
            yield "| --- |" + " --: |" * len(names)
            for workload, systems in workloads.items():
                yield f"| `{workload}` | {' | '.join(_cell(systems, name, key, unit) for name in names)} |"


def _cell(systems: dict[str, Row], name: str, key: str, unit: str) -> str:
    if name not in systems:
        return ""
    row = systems[name]
    text = f"{row[key]:.{int(key != 'rate')}f}{unit}" if name == BASELINE else f"{_ratio(systems, name, key):.2f}"
    return f"{text} ({row['errors']} failed)" if row["errors"] else text
