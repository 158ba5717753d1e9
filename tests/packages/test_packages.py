"""The page names the packages that are tried, and a package is tried through three nodes."""

import json
import os
import subprocess
import sys

import pytest

from tests import services
from tests.packages import page
from tests.packages.packages import PACKAGES, Package
from tests.suites.runner import ROOT


def test_the_page_has_the_packages_of_the_list_at_their_versions():
    rows = page.read()
    assert list(rows) == [package.name for package in PACKAGES]
    for package in PACKAGES:
        assert page.version(rows[package.name]) == package.version
        assert (package.unsupported or page.RUNS) in rows[package.name]
        if package.unsupported:  # a new run must not bring "runs" back
            assert page.row(package, {"postgresql": FINE}) == rows[package.name]


FINE = {"equal": True, "unequal": [], "differences": [], "expected_differences": [], "failing_identically": {}}


@pytest.mark.parametrize(
    ("found", "words"),
    [
        ({}, "runs"),
        (
            {"failing_identically": {"write a.B": "error", "write a.C": "error"}},
            "runs (2 models skipped)",
        ),
        ({"failing_identically": {"migrate a zero": "error"}}, "runs"),
        ({"expected_differences": [{"reason": "no advisory locks"}] * 2}, "runs; no advisory locks"),
        ({"differences": [{"test": "migrate", "ours": "error A: b"}]}, "**migrate**: error A: b"),
        ({"equal": False, "unequal": ["migrate: node b differs"]}, "**hosts differ**: migrate: node b differs"),
    ],
)
def test_a_row_says_what_was_found(found, words):
    package = Package("some-thing[extra]==1.2", ["some"], not_sqlite="requires PostgreSQL")
    assert page.row(package, {"postgresql": FINE | found}) == f"| some-thing | 1.2 | requires PostgreSQL | {words} |"


@pytest.mark.long("suites")
def test_a_package_works_through_three_nodes():
    command = [sys.executable, "-m", "tests.packages", "django-taggit", "--json"]
    environment = {**os.environ, "PGUSER": services.postgresql("public")["USER"]}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=900, check=False)
    if "could not fetch" in done.stderr:
        services.missing(done.stderr)
    assert done.returncode == 0, done.stdout + done.stderr
    for report in json.loads(done.stdout).values():
        assert report["comparisons"]
        assert report["entries"]
        assert report["differences"] == report["unequal"] == []
        assert report["failing_identically"] == {}
