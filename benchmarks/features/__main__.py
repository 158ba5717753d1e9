"""Time the features of a replicated alias beside `default`, on three hosts, at a usual size and at ten times that.

    python -m benchmarks.features --engine postgresql --rounds 3

The control runs the same code on one stock database, where there is such code. "Growth" is the time of the large size
over ten times that of the usual one, so anything well above 1 grows faster than its work.
PostgreSQL must run on this machine, where PGHOST and PGUSER say (by default 127.0.0.1 and postgres).
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, Final

from benchmarks.adopted import TIMEOUT
from benchmarks.move import database
from raftlog.testing.processes import ProcessCluster

SETTINGS: Final = "benchmarks.features.settings"

type Round = dict[str, list[float]]  # by feature: the usual size, and the seconds at both sizes


def run(environment: dict[str, str], *arguments: str) -> str:
    command = [sys.executable, "-m", "django", *arguments, f"--settings={SETTINGS}"]
    return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout


def compare(directory: Path, engine: str, rounds: int, names: list[str], scale: float) -> dict[str, list[Round]]:
    """Return the rounds of "raftlog" and of "stock", which have taken turns."""
    with ExitStack() as stack:
        cluster = ProcessCluster(3, directory, settings_module=SETTINGS)
        default, control = (stack.enter_context(database("django.db", engine, directory, name)) for name in "dc")
        for node in cluster:
            replicated = stack.enter_context(database("raftlog", engine, directory, f"node_{node.node_id}"))
            node.environment["RAFTLOG_BENCH_DATABASES"] = json.dumps({"replicated": replicated, "default": default})
        stack.enter_context(cluster).start()
        environments = {
            "raftlog": cluster[cluster.wait_for_leader(TIMEOUT)].environment,
            "stock": os.environ | {"RAFTLOG_BENCH_DATABASES": json.dumps({"default": control})},
        }
        for environment in environments.values():
            run(environment, "migrate", "--run-syncdb")
        code = f"from benchmarks.features.work import main; main({names!r}, {scale})"
        results: dict[str, list[Round]] = {name: [] for name in environments}
        for _ in range(rounds):
            for name, environment in environments.items():
                results[name].append(json.loads(run(environment, "shell", "-c", code).splitlines()[-1]))
        return results


def summary(name: str, ours: list[Round], stock: list[Round]) -> dict[str, Any]:
    found = {"size": ours[0][name][0], "ms": [1000 * median(each[name][n] for each in ours) for n in (1, 2)]}
    found["growth"] = median(each[name][2] / each[name][1] / 10 for each in ours)
    if name in stock[0]:
        pairs = list(zip(ours, stock, strict=True))
        found["ratios"] = [median(one[name][n] / other[name][n] for one, other in pairs) for n in (1, 2)]
    return found


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--engine", choices=["sqlite3", "postgresql"], default="sqlite3")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--features", type=lambda text: text.split(","), default=[], help="by default all")
    parser.add_argument("--scale", type=float, default=1.0, help="of all sizes")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as directory:
        results = compare(Path(directory), options.engine, options.rounds, options.features, options.scale)
    rows = {name: summary(name, results["raftlog"], results["stock"]) for name in results["raftlog"][0]}
    if options.json:
        print(json.dumps(rows))
        return
    print(f"{'feature':22} {'size':>5} {'ms':>7} {'at 10 x':>8} {'growth':>7}  to stock, at both sizes")
    for name, row in rows.items():
        ratios = " ".join(f"{ratio:5.1f} x" for ratio in row.get("ratios", ()))
        print(f"{name:22} {row['size']:5} {row['ms'][0]:7.1f} {row['ms'][1]:8.1f} {row['growth']:7.2f}  {ratios}")


if __name__ == "__main__":
    main()
