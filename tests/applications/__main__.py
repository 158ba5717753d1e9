"""Runs the chosen applications, and prints a table of the results."""

import argparse
import contextlib
import dataclasses
import json
import shutil
import sys
import tempfile
from pathlib import Path

from django.conf import settings

from tests.applications import ara, bugsink, helpdesk, netbox, pulp, table, wagtail
from tests.applications.application import Application
from tests.applications.hosts import Hosts, install
from tests.applications.run import Result, run

MODULES = (bugsink, ara, helpdesk, wagtail, netbox, pulp)
APPLICATIONS = {module.__name__.rpartition(".")[2]: module.APPLICATION for module in MODULES}
RUNS = {"stock": ["stock"], "raftlog": ["raftlog", "killed"]}  # the runs on each backend


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.applications", description=__doc__)
    parser.add_argument("names", nargs="?", default=",".join(APPLICATIONS), help="comma-separated (default: all)")
    parser.add_argument("--rounds", type=int, default=10, help="for each client (default: 10)")
    parser.add_argument("--directory", type=Path, help="keep the environments, databases and logs here")
    parser.add_argument("--json", action="store_true", help="print the results in full")
    options = parser.parse_args()
    names = options.names.split(",")
    if unknown := sorted(set(names) - set(APPLICATIONS)):
        parser.error(f"unknown applications {', '.join(unknown)}; choose from {', '.join(APPLICATIONS)}")
    settings.configure()  # ProcessCluster reads them
    with tempfile.TemporaryDirectory(prefix="applications") as temporary:
        directory = (options.directory or Path(temporary)).resolve()
        results = {name: compare(APPLICATIONS[name], directory / name, options.rounds) for name in names}
    rows = "".join(table.row(APPLICATIONS[name], runs) for name, runs in results.items())
    print(json.dumps(results, indent=1, default=dataclasses.asdict) if options.json else table.HEAD + rows)
    return any(
        result.unexpected_problems(APPLICATIONS[name], killed=kind == "killed")
        for name, runs in results.items()
        for kind, result in runs.items()
    )


def compare(application: Application, directory: Path, rounds: int) -> dict[str, Result]:
    install(application, directory)
    results = {}
    for backend, kinds in RUNS.items():
        shutil.rmtree(directory / backend, ignore_errors=True)
        hosts = Hosts(application, directory, directory / backend, replicated=backend == "raftlog")
        with contextlib.closing(hosts):
            hosts.start()
            for kind in kinds:
                results[kind] = run(hosts, rounds, kill=kind == "killed")
                summary = table.cell(application, results[kind], killed=kind == "killed")
                if "**" in summary and not results[kind].unexpected_problems(application, killed=kind == "killed"):
                    summary += " (an expected failure: see tests/applications/README.md)"
                print(f"{application.name}, {kind}: {summary}", file=sys.stderr, flush=True)
    return results


if __name__ == "__main__":
    sys.exit(main())
