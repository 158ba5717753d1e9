"""Compare an earlier build of raftlog with this one, alternately, on three nodes. Ratios are medians of the pairs.

    python -m benchmarks.builds HEAD~5 create:16 put:1
    python -m benchmarks.builds HEAD~5 create:16 --pairs 2200    # an hour, to compare memory

A load is KIND:WRITERS. The kinds are put, create, fresh (a new connection each time), related, ten, update and get.
Memory is that of the largest node after the last pair.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from subprocess import PIPE
from typing import Any

from rich.console import Console
from rich.table import Table

ROOT = Path(__file__).resolve().parent.parent
NODE_SETTINGS = "raftlog/testing/node_settings.py"
LOADS = ["create:1", "create:16", "related:16", "put:1", "put:16"]
FIGURES = {"rate": "a second", "cpu": "CPU, µs", "applications": "applications", "leader": "leader"}
FIGURES |= {"followers": "followers", "memory": "memory, MiB"}


def check_out(commit: str, directory: Path) -> None:
    """Put the package of `commit` into `directory`, beside today's benchmarks."""
    archive = subprocess.check_output(["git", "archive", commit, "raftlog"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
    if not (directory / NODE_SETTINGS).exists():  # a build from before the layout changed
        shutil.copy(ROOT / NODE_SETTINGS, directory / NODE_SETTINGS)
    (directory / "benchmarks").symlink_to(ROOT / "benchmarks")


def start(build: Path, turns: int, loads: list[str]) -> Any:
    command = [sys.executable, "-m", "benchmarks.one_build", str(turns), *loads]
    environment = os.environ | {"PYTHONPATH": str(build)}
    return subprocess.Popen(command, bufsize=0, cwd=build, env=environment, stdin=PIPE, stdout=PIPE)


def in_turns(workers: list[Any], turns: int) -> list[list[dict[str, float]]]:
    """The figures of the next load: for each turn, those of each build."""
    found = []
    for _ in range(turns):
        if not all(worker.stdout.readline() for worker in workers):
            raise SystemExit("a build has failed: see its error above")
        found.append([worker.stdin.write(b"\n") and json.loads(worker.stdout.readline()) for worker in workers])
    for worker in workers:
        worker.stdin.write(b"\n")
    return found


def compare(pairs: list[tuple[float, float]]) -> dict[str, float]:
    """The medians of the old figures, of the new ones, and of new over old."""
    ratios = [new / old for old, new in pairs if old] or [1.0]
    return {"old": median(old for old, _ in pairs), "new": median(new for _, new in pairs), "ratio": median(ratios)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", help="of the earlier build")
    parser.add_argument("loads", nargs="*", default=LOADS)
    parser.add_argument("--pairs", type=int, default=15)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_intermixed_args()
    with tempfile.TemporaryDirectory(prefix="raftlog-builds-") as directory:
        check_out(options.commit, Path(directory))
        found, pairs = {}, options.pairs
        with start(Path(directory), pairs, options.loads) as earlier, start(ROOT, pairs, options.loads) as this:
            for load in options.loads:
                print(f"measuring {load}", file=sys.stderr)
                turns = in_turns([earlier, this], pairs)
                found[load] = {name: compare([(old[name], new[name]) for old, new in turns]) for name in FIGURES}
                found[load]["memory"] = compare([(old["memory"], new["memory"]) for old, new in turns[-1:]])
    table = Table("", *FIGURES.values(), box=None, caption=f"Python {sys.version}")
    for load, figures in found.items():
        table.add_row(load, *("{old:.0f} → {new:.0f}: {ratio:.2f} ×".format(**each) for each in figures.values()))
    Console(width=160).print(json.dumps(found) if options.json else table, soft_wrap=options.json)


if __name__ == "__main__":
    main()
