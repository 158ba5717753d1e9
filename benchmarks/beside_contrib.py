"""Compares each app in raftlog.contrib with the product that projects typically use for the same purpose."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.cases import Gathered, Row, Run, case, last_line, not_measured
from benchmarks.contrib import locks, sequences
from benchmarks.nodes import started

CASE = "contrib"
APPS = {"locks": locks, "sequences": sequences}


@case(
    CASE,
    "locks and sequences, compared with Redis and PostgreSQL if they are installed",
    seconds=120,
    quick_seconds=60,
    by_default=False,
)
def contrib(run: Run) -> Iterator[Row]:
    gathered = Gathered(CASE)
    failed: list[Row] = []
    with started(run.directory, 3, "database", settings_module="benchmarks.contrib.settings") as cluster:
        for app, module in APPS.items():
            run.note(app)
            try:
                for figure in module.measure(cluster, run.seconds):
                    name, unit = f"{app}: {figure.name}", f"{figure.unit} per second"
                    beside = figure.others[0].name if figure.others else ""
                    gathered.add(name, "raftlog", {}, unit, figure.ours, beside=beside)
                    for other in figure.others:
                        if other.rate is None:
                            failed.append(not_measured(CASE, name, other.name, unit, other.why))
                        else:
                            gathered.add(name, other.name, {}, unit, other.rate)
            except Exception as error:  # noqa: BLE001 - the other apps are still measured
                failed.append(not_measured(CASE, app, "raftlog", "per second", last_line(error)))
            cluster.wait_all_applied(120)
    yield from gathered.rows()
    yield from failed
