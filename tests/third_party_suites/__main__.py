"""Runs the chosen suites on both engines and compares."""

import argparse
import sys
import tempfile
from dataclasses import replace
from pathlib import Path

from tests.packages.__main__ import install
from tests.packages.packages import PACKAGES
from tests.suites.runner import Suite, add_options, compare_all, fetch, finish

DISTRIBUTIONS = {
    "guardian": "django-guardian==3.5.2",
    "reversion": "django-reversion==6.4.0",
    "drf": "djangorestframework==3.18.3",
}
# Wagtail has thousands of tests. Only these run, and only if the suite is named.
WAGTAIL = {
    "wagtail": "tests/test_page_search.py tests/test_page_queryset.py tests/test_page_model.py::TestMovePage",
    "wagtail_search": "search/tests/test_sqlite_backend.py",
}
# Later releases have their search in the package modelsearch, which comes without the fixture of its tests.
WAGTAIL_WITH_SEARCH = "wagtail==7.0.10"
# Test -> the reason for its difference, which the documentation names.
DIFFERS: dict[str, str] = {}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.third_party_suites", description=__doc__)
    parser.add_argument(
        "suites",
        nargs="?",
        default=",".join(DISTRIBUTIONS),
        help="comma-separated; or wagtail, wagtail_search (default: %(default)s)",
    )
    parser.add_argument(
        "--tests", default="", help="of one suite: only this file or directory, from where its tests are"
    )
    add_options(parser)
    options = parser.parse_args()
    names = options.suites.split(",")
    if unknown := sorted(set(names) - {*DISTRIBUTIONS, *WAGTAIL}):
        parser.error(f"unknown suites {', '.join(unknown)}; there are {', '.join([*DISTRIBUTIONS, *WAGTAIL])}")
    with tempfile.TemporaryDirectory(prefix="third_party_suites") as directory:
        suites = [suite(name, source_of(name, Path(directory)), options.tests) for name in names]
        return finish(compare_all(suites, options, Path(directory), DIFFERS))


def source_of(name: str, directory: Path) -> Path:
    if name in DISTRIBUTIONS:
        return fetch(DISTRIBUTIONS[name], directory)
    (wagtail,) = (package for package in PACKAGES if package.name == "wagtail")
    return install(wagtail if name == "wagtail" else replace(wagtail, requirement=WAGTAIL_WITH_SEARCH), directory)


def suite(name: str, source: Path, tests: str) -> Suite:
    if name == "guardian":
        return pytest_suite(name, source, f"guardian/testapp/tests/{tests}", "suite_child.settings_guardian")
    if name == "reversion":
        directory = source / "tests"
        return pytest_suite(name, directory, f"test_app/tests/{tests}", "suite_child.settings_reversion", source)
    if name in WAGTAIL:
        paths = " ".join(f"wagtail/{each}" for each in (tests or WAGTAIL[name]).split())
        return pytest_suite(name, source, paths, f"suite_child.settings_{name}")
    return pytest_suite(name, source, f"tests/{tests}", "")  # the suite's conftest makes the settings


def pytest_suite(name: str, directory: Path, tests: str, settings: str, *path: Path) -> Suite:
    arguments = ["-m", "pytest", "-q", "-p", "suite_child.pytest_plugin", "-p", "no:cacheprovider", *tests.split()]
    return Suite(name, arguments, directory, {"DJANGO_SETTINGS_MODULE": settings}, (directory, *path))


if __name__ == "__main__":
    sys.exit(main())
