"""Marks alone decide a test's tier, and some script runs each tier."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests import services
from tests.architecture.source import ROOT
from tests.tiers import LONG_PARTS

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


def test_the_long_script_selects_the_tests_of_every_part():
    selected = re.findall(r"^ .*tests \d.* --tier[ =]([a-z-]+)", (ROOT / ".ci/long").read_text(), re.MULTILINE)
    assert set(selected) == set(LONG_PARTS) - {"containers"}


def parts_by_stage():
    found = re.findall(r'^    \[(\w+)]="(.+)"$', (ROOT / ".ci/long").read_text(), re.MULTILINE)
    return {stage: parts.split() for stage, parts in found}


def test_each_part_of_the_long_script_is_in_one_stage():
    defined = re.findall(r"^part_(\w+)\(\)", (ROOT / ".ci/long").read_text(), re.MULTILINE)
    listed = [part.replace("-", "_") for parts in parts_by_stage().values() for part in parts]
    assert sorted(listed) == sorted(defined)


def test_the_workflow_runs_the_gate_and_every_stage():
    [commands] = re.findall(r"command: \[(.+)]", (ROOT / ".github/workflows/ci.yml").read_text())
    assert commands.split(", ") == [".ci/run", *(f".ci/long {stage}" for stage in parts_by_stage())]


@pytest.fixture
def run_long(tmp_path):
    """Run a copy of .ci/long whose parts do nothing, or fail on request. Returns the exit code and the parts run."""
    (tmp_path / ".ci").mkdir()
    shutil.copy(ROOT / ".ci/stages.sh", tmp_path / ".ci")
    body = r'part_\1() {\n    [ "$FAILING" != \1 ]\n    true\n}'
    script = re.sub(r"^part_(\w+)\(\) {$.*?^}$", body, (ROOT / ".ci/long").read_text(), flags=re.MULTILINE | re.DOTALL)
    (tmp_path / ".ci/long").write_text(script)
    (tmp_path / ".gitignore").write_text(".passed\n")
    git = [services.program("git"), "-c", "user.name=Test", "-c", "user.email=test@example.com"]
    for arguments in (["init"], ["add", "."], ["commit", "--message", "Add the scripts"]):
        subprocess.run([*git, *arguments], cwd=tmp_path, capture_output=True, check=True)

    def run(*arguments, failing=""):
        environment = {"PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}", "FAILING": failing}
        command = [services.program("bash"), ".ci/long", *arguments]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        return done.returncode, re.findall(r"^=== ([a-z-]+)$", done.stdout, re.MULTILINE)

    return run


@pytest.mark.system
def test_the_long_script_runs_all_stages_or_the_named_stages_and_parts(run_long):
    assert run_long() == (0, [part for parts in parts_by_stage().values() for part in parts])
    assert run_long("browser", "random") == (0, ["browser", "new-seeds", "torture"])
    assert run_long("browser", "unknown") == (2, [])


@pytest.mark.system
def test_a_failed_part_hides_no_later_one_and_is_the_only_one_to_resume(run_long):
    assert run_long("ecosystem", failing="isolation") == (1, parts_by_stage()["ecosystem"])
    assert run_long("--resume", "ecosystem") == (0, ["isolation"])
    assert run_long("--resume", "ecosystem") == (0, [])
