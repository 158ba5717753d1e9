"""Marks alone decide a test's tier, and some script runs each tier."""

import re
import subprocess
import sys

import pytest

from tests import services
from tests.architecture.source import ROOT
from tests.tiers import STAGES

PROBES = """
import pytest
from tests.marks import POSTGRESQL, exhaustive

@pytest.mark.parametrize("value", [*exhaustive("rare"), POSTGRESQL, "a", "b", "postgresql-in-name"])
def test_probe(value):
    pass
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tier", "expected"), [("1", ["a", "b", "postgresql-in-name"]), ("2", ["postgresql"]), ("variants", ["rare"])]
)
def test_neither_a_name_nor_a_position_decides_the_tier(tmp_path, monkeypatch, tier, expected):
    (tmp_path / "test_postgresql.py").write_text(PROBES)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=":")
    command = [sys.executable, "-m", "pytest", "-p", "tests.tiers", "--collect-only", "-q", f"--tier={tier}"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert re.findall(r"::test_probe\[(.+)]", done.stdout) == expected, done.stdout + done.stderr


def test_a_test_of_the_first_tier_fails_if_it_asks_for_postgresql():
    with pytest.raises(pytest.fail.Exception, match="the first tier needs only Python"):
        services.postgresql("public")


def test_the_long_script_selects_the_tests_of_every_stage():
    selected = re.findall(r"^ .*tests \d.* --tier[ =]([a-z-]+)", (ROOT / ".ci/long").read_text(), re.MULTILINE)
    assert set(selected) == set(STAGES)
