"""Measure what raftlog adds to the start of a process, beside the same project on Django's own backend.

The project comes from `startproject`, and has README's settings for three hosts, one model and one command. Each build
runs its own cluster. The processes take turns, and the figures are medians. Requires Linux.

examples:
  python -m benchmarks.startup
  python -m benchmarks.startup --builds .,b54a1191 --rounds 15
"""

import compileall
import contextlib
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.processes import Processes
from benchmarks.turns import checkout_of, shuffled
from raftlog.testing.processes import free_ports

STOCK: Final = "stock"
SETTINGS: Final = """
import json, os
INSTALLED_APPS += ["shop"]
DATABASES["default"]["NAME"] = os.environ["DATABASE_FILE"]
if "RAFTLOG_JSON" in os.environ:
    INSTALLED_APPS += ["raftlog"]
    MIDDLEWARE.insert(0, "raftlog.middleware.ServiceUnavailableMiddleware")
    DATABASES["default"]["ENGINE"] = "raftlog.backends.sqlite3"
    RAFTLOG = json.loads(os.environ["RAFTLOG_JSON"])
"""
MODELS: Final = """
from django.db import models

class Visit(models.Model):
    id = models.BigAutoField(primary_key=True)
"""
COMMANDS: Final = """
import raftlog
from shop.models import Visit

@raftlog.command
def visit() -> int:
    return Visit.objects.create().pk
"""
MANAGE: Final = """
import os
from django.core.management import execute_from_command_line
try:
    execute_from_command_line(["manage.py", *{!r}.split()])
except SystemExit as ended:  # the stock project has no `raft`, and ends after Django's setup
    assert not ended.code or "RAFTLOG_JSON" not in os.environ
"""
WSGI: Final = "import mysite.wsgi, mysite.urls\n"
FIRST_CALL: Final = """
from django.conf import settings
from shop.models import Visit
Visit.objects.exists()
if "raftlog" in settings.INSTALLED_APPS:
    from shop.commands import visit
    visit.propose()
else:
    Visit.objects.create()
"""
STEPS: Final = {
    "check": MANAGE.format("check"),
    "WSGI application": WSGI,
    "first query and command": WSGI + FIRST_CALL,
    "raft status": MANAGE.format("raft status"),
    "raft --help": MANAGE.format("raft --help"),
}
REPORT: Final = """
import json, pathlib, sys, time
peak = pathlib.Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0]
print(json.dumps([1000 * time.process_time(), int(peak) / 1024, len(sys.modules)]))
"""


class Usage(NamedTuple):
    cpu_milliseconds: float
    megabytes: float
    modules: float


class Site:
    """The project with one build of raftlog, or with none."""

    def __init__(self, build: str, project: Path, processes: Processes) -> None:
        self._project, self._processes = project, processes
        self._path = [str(project)]
        self._members = {}
        if build != STOCK:
            checkout = checkout_of(build, processes.directory / "checkout")
            compileall.compile_dir(checkout / "raftlog", quiet=1)
            self._path.append(str(checkout))
            self._members = {host: f"ws://127.0.0.1:{port}" for host, port in zip("abc", free_ports(3), strict=True)}
        django = [sys.executable, "-m", "django"]
        for host in self._members:
            processes.start(f"node-{host}", [*django, "raft", "run"], env=self._environment(host))
        migrate = [*django, "migrate", "--run-syncdb"]
        processes.wait_until(lambda: processes.run(migrate, env=self._environment("a")), "the tables exist")

    def _environment(self, host: str) -> dict[str, str]:
        directory = self._processes.directory
        environment = {
            **os.environ,
            "DATABASE_FILE": str(directory / f"{host}.sqlite3"),
            "DJANGO_SETTINGS_MODULE": "mysite.settings",
            "PYTHONPATH": os.pathsep.join(self._path),
            "PYTHONDONTWRITEBYTECODE": "",
        }
        if self._members:
            settings = {"NODE_ID": host, "MEMBERS": self._members, "DATA_DIR": str(directory / host)}
            environment["RAFTLOG_JSON"] = json.dumps(settings)
        return environment

    def measure(self, step: str) -> Usage:
        output = self._processes.run([sys.executable, "-c", STEPS[step] + REPORT], env=self._environment("a"))
        return Usage(*json.loads(output.splitlines()[-1]))


def make_project(directory: Path) -> Path:
    (directory / "shop").mkdir(parents=True)
    subprocess.run([sys.executable, "-m", "django", "startproject", "mysite", directory], check=True)
    with (directory / "mysite/settings.py").open("a") as settings:
        settings.write(SETTINGS)
    for name, text in {"__init__": "", "models": MODELS, "commands": COMMANDS}.items():
        (directory / "shop" / f"{name}.py").write_text(text)
    return directory


def compare(turns: list[dict[str, Usage]], build: str, control: str) -> dict[str, float]:
    """Return the medians of the ratios and differences within each round."""

    def added(turn: dict[str, Usage], name: str) -> float:
        return turn[name].cpu_milliseconds - turn[STOCK].cpu_milliseconds

    def cpu_ratio(other: str) -> float:
        return median(turn[build].cpu_milliseconds / turn[other].cpu_milliseconds for turn in turns)

    return {
        "CPU, ratio to stock": cpu_ratio(STOCK),
        "Added MB": median(turn[build].megabytes - turn[STOCK].megabytes for turn in turns),
        "Added modules": median(turn[build].modules - turn[STOCK].modules for turn in turns),
        "CPU, ratio to last build": cpu_ratio(control),
        "Added CPU, likewise": median(added(turn, build) / added(turn, control) for turn in turns),
    }


def main() -> None:
    parser = parser_for(__doc__)
    add = parser.add_argument
    add("--builds", type=comma_separated(str), default=".", help="directories or commits (default: %(default)s)")
    add("--rounds", type=int, default=9, help="default: %(default)s")
    add("--json", action="store_true", help="print the result as a JSON object")
    options = parser.parse_args()
    tell(describe_machine())
    results = {}
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-startup-")))
        project = make_project(directory / "project")
        sites = {
            build: Site(build, project, stack.enter_context(Processes(directory / str(number))))
            for number, build in enumerate([STOCK, *options.builds])
        }
        for step in STEPS:
            tell(step)
            turns = [{name: sites[name].measure(step) for name in shuffled(sites)} for _ in range(options.rounds + 1)]
            for build in options.builds:  # the first round has filled the caches
                results[f"{step}, {build}"] = compare(turns[1:], build, options.builds[-1])
    if options.json:
        print(json.dumps(results))
    else:
        rows = [[title, *(f"{figure:.2f}" for figure in figures.values())] for title, figures in results.items()]
        print_table(["Work", *next(iter(results.values()))], rows)


if __name__ == "__main__":
    main()
