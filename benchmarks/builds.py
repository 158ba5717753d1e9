"""An earlier build of raftlog and this one, in turns, on three nodes. The ratios are medians of the pairs.

    python -m benchmarks.builds HEAD~5 create:16 put:1

A load is KIND:WRITERS. The kinds are put, create, fresh (a new connection each time), related, ten, update and get.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import Any

from rich.console import Console
from rich.table import Table

ROOT = Path(__file__).resolve().parent.parent
LOADS = ["create:1", "create:16", "related:16", "put:1", "put:16"]
FIGURES = {"rate": "a second", "cpu": "CPU, µs", "applications": "applications", "leader": "leader"}
FIGURES |= {"followers": "followers"}


def check_out(commit: str, folder: Path) -> None:
    """Put the package of `commit` into `folder`, beside today's benchmarks."""
    archive = subprocess.check_output(["git", "archive", commit, "raftlog"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    (folder / "benchmarks").symlink_to(ROOT / "benchmarks")


def measure(build: Path, seconds: float, loads: list[str]) -> list[dict[str, Any]]:
    command = [sys.executable, "-m", "benchmarks.one_build", str(seconds), *loads]
    output = subprocess.check_output(command, cwd=build, env=os.environ | {"PYTHONPATH": str(build)})
    return [json.loads(line) for line in output.splitlines()]


def compare(pairs: list[tuple[float, float]]) -> dict[str, float]:
    """The medians of the old figures, of the new ones, and of new over old."""
    ratios = [new / old for old, new in pairs if old] or [1.0]
    return {"old": median(old for old, _ in pairs), "new": median(new for _, new in pairs), "ratio": median(ratios)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", help="of the earlier build")
    parser.add_argument("loads", nargs="*", default=LOADS)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3, help="of each load")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="raftlog-builds-") as folder:
        check_out(options.commit, Path(folder))
        runs = []
        for number in range(options.pairs):
            print(f"pair {number + 1} of {options.pairs}", file=sys.stderr)
            runs.append([measure(build, options.seconds, options.loads) for build in (Path(folder), ROOT)])
    found = {
        load: {name: compare([(old[at][name], new[at][name]) for old, new in runs]) for name in FIGURES}
        for at, load in enumerate(options.loads)
    }
    table = Table("", *FIGURES.values(), box=None, caption=f"Python {sys.version}")
    for load, figures in found.items():
        table.add_row(load, *("{old:.0f} → {new:.0f}: {ratio:.2f} ×".format(**each) for each in figures.values()))
    Console(width=140).print(json.dumps(found) if options.json else table, soft_wrap=options.json)


if __name__ == "__main__":
    main()
