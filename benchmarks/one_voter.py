"""A new project without a node process, beside Django's own SQLite backend.

Each process is the node while it writes (raftlog/node/one_voter.py).
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.cases import Gathered, Row, Run, case

ROOT = Path(__file__).parents[1]
CREATE = """
import json, time
from django.contrib.auth.models import Group
def create(name):
    started = time.perf_counter()
    Group.objects.create(name=name)
    return time.perf_counter() - started
first = create("first")
next_ones = sorted(create(f"next {number}") for number in range(100))
time.sleep(1)
median, paused = next_ones[50], create("after a pause")
print(json.dumps({"first create()": first, "create(), median of 100": median, "create() after a pause": paused}))
"""
OURS = """
INSTALLED_APPS += ["raftlog"]
DATABASES["default"]["ENGINE"] = "raftlog.backends.sqlite3"
"""
STOCK = """
DATABASES["default"]["OPTIONS"] = {"init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL"}
"""


def measure(directory: Path, settings: str) -> dict[str, float]:
    """Step -> its seconds."""
    directory.mkdir(parents=True)
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    environment.pop("DJANGO_SETTINGS_MODULE", None)  # manage.py names its own

    def run(*arguments: str) -> str:
        command = [sys.executable, *arguments]
        return subprocess.run(
            command, cwd=directory, env=environment, check=True, capture_output=True, text=True
        ).stdout

    run("-m", "django", "startproject", "project", ".")
    with (directory / "project" / "settings.py").open("a") as file:
        file.write(settings)
    started = time.perf_counter()
    run("manage.py", "migrate", "-v0")
    taken = {"manage.py migrate": time.perf_counter() - started}
    return taken | json.loads(run("manage.py", "shell", "-v0", "-c", CREATE).splitlines()[-1])


@case(
    "one voter",
    "a new project without a node process, beside the stock SQLite backend: `migrate`, and create() in a shell",
    seconds=20,
    quick_seconds=12,
)
def one_voter(run: Run) -> Iterator[Row]:
    gathered = Gathered("one voter")
    for repeat in range(run.repeats):
        for system, settings, beside in (("stock SQLite", STOCK, ""), ("raftlog", OURS, "stock SQLite")):
            directory = run.directory / f"{system} {repeat}"
            for name, seconds in measure(directory, settings).items():
                gathered.add(name, system, {}, "ms", 1000 * seconds, beside=beside)
    yield from gathered.rows()
