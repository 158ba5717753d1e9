"""Tries the chosen packages, and prints the table of docs/reference/packages.md."""

import argparse
import copy
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import django

from tests.packages import page
from tests.packages.packages import PACKAGES, Package
from tests.suites.runner import ROOT, Suite, add_options, compare_all

ENGINES = ("sqlite3", "postgresql")
BAKERY = "model-bakery==1.25.1"  # the library that makes the objects
# Step -> the reason for its difference from the stock backend.
DIFFERS: dict[str, str] = {}


def main() -> int:
    names = [package.name for package in PACKAGES]
    parser = argparse.ArgumentParser(prog="python -m tests.packages", description=__doc__)
    parser.add_argument("packages", nargs="?", default=",".join(names), help="comma-separated (default: all)")
    add_options(parser)
    parser.set_defaults(engine=None)  # both
    parser.add_argument(
        "--installed", type=Path, help="where the packages are, and stay (default: a temporary directory)"
    )
    parser.add_argument("--write", action="store_true", help="put the rows into the page; with both engines")
    options = parser.parse_args()
    chosen = options.packages.split(",")
    if unknown := sorted(set(chosen) - set(names)):
        parser.error(f"unknown packages {', '.join(unknown)}; there are {', '.join(names)}")
    if options.write and options.engine:
        parser.error("--write requires both engines: leave --engine out")
    rows = {}
    with tempfile.TemporaryDirectory(prefix="packages") as directory:
        for package in PACKAGES:
            if package.name in chosen:
                reports = try_package(package, options, Path(directory))
                rows[package.name] = page.row(package, reports)
                if options.write:
                    page.write(rows)
                if options.json:
                    print(json.dumps(reports, indent=1), flush=True)
    if not options.json:
        print(page.table(rows))
    return int(not all(page.RUNS in row for row in rows.values()))


def try_package(package: Package, options: argparse.Namespace, directory: Path) -> dict[str, dict[str, Any]]:
    """The report of each engine."""
    path = [install(package, options.installed or directory)]
    apps = list(package.apps)
    if package.project.exists():
        path.append(directory / f"{package.name}-project")
        apps.append("project_app")
    settings = {"PACKAGE_APPS": apps, **package.settings}
    environment = {"DJANGO_SETTINGS_MODULE": "suite_child.settings_package", "PACKAGE_SETTINGS": json.dumps(settings)}
    if package.project.exists():
        make_project_app(package, path, environment)
    suite = Suite(package.name, ["-m", "suite_child.package"], environment=environment, path=path)
    reports = {}
    for engine in [options.engine] if options.engine else ENGINES:
        if engine == "postgresql" or not package.not_sqlite:
            options = copy.copy(options)
            options.engine = engine
            reports[engine] = compare_all([suite], options, directory, DIFFERS)
    return reports


def make_project_app(package: Package, path: list[Path], environment: dict[str, str]) -> None:
    """An app whose models use the package, with the migrations that Django and the package write for them."""
    app = path[-1] / "project_app"
    (app / "migrations").mkdir(parents=True)
    (app / "__init__.py").touch()
    (app / "migrations" / "__init__.py").touch()
    (app / "models.py").write_text(package.project.read_text())
    python_path = os.pathsep.join(map(str, [*path, ROOT / "tests" / "suites", ROOT]))
    command = [sys.executable, "-m", "django", "makemigrations", "project_app", "-v0"]
    vendor = "postgresql" if package.not_sqlite else "sqlite3"
    stock = {"SUITE_VENDOR": vendor, "SUITE_DIRECTORY": str(path[-1]), "PYTHONPATH": python_path}
    subprocess.run(command, env={**os.environ, **environment, **stock}, check=True)


def install(package: Package, directory: Path) -> Path:
    """Install the package into its own directory, so that packages can have different versions of a dependency."""
    target = directory / f"{package.name}-{package.version}-django-{django.get_version()}"
    if target.exists():
        return target
    wanted = [package.requirement, *package.beside, BAKERY, f"django=={django.get_version()}"]
    with tempfile.TemporaryDirectory(dir=directory) as unfinished:
        command = [sys.executable, "-m", "pip", "install", "-q", "--no-compile", "--target", unfinished, *wanted]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise SystemExit(f"could not fetch {package.requirement} with pip:\n{done.stderr}")
        shutil.rmtree(Path(unfinished, "django"))  # this environment has the same version, and has compiled it
        Path(unfinished).rename(target)
        Path(unfinished).mkdir()
    return target


if __name__ == "__main__":
    sys.exit(main())
