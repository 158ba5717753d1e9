"""Which warnings fail README's test command, and which fail only the gate."""

import ast
import os
import re
import subprocess
import sys

import pytest

from tests.architecture.source import PACKAGE, ROOT, calls

# Its functions run as if they were in the module that a test names.
PROBES = """
import gc, threading, warnings
from raftlog.exceptions import RaftlogWarning

def run_in(module, code):
    exec(code, {**globals(), "__name__": module})

def deprecated():
    warnings.warn("it is going away", DeprecationWarning, stacklevel=2)

def test_dependency_warns():
    run_in("dependency", "warnings.warn('take care')")

def test_dependency_deprecates():
    run_in("raftlog.module", "deprecated()")

def test_dependency_leaks():
    run_in("dependency", "open(__file__)")

def test_dependency_leaks_in_a_cycle():
    gc.disable()
    run_in("dependency", "cycle = [open(__file__)]; cycle.append(cycle); del cycle")
    run_in("raftlog.module", "gc.collect()")

def test_raftlog_warns():
    run_in("django.module", "warnings.warn('take care', RaftlogWarning)")

def test_raftlog_leaks():
    run_in("raftlog.module", "open(__file__)")

def test_raftlog_loses_a_thread():
    thread = threading.Thread(target=lambda: 1 / 0)
    thread.start()
    thread.join()
"""
OWN = {"raftlog_warns", "raftlog_leaks", "raftlog_loses_a_thread"}
OF_DEPENDENCIES = {"dependency_warns", "dependency_deprecates", "dependency_leaks", "dependency_leaks_in_a_cycle"}


@pytest.mark.processes
@pytest.mark.long("clusters")
@pytest.mark.parametrize(("ci", "failing"), [("", OWN), ("true", OWN | OF_DEPENDENCIES)])
def test_only_the_gate_fails_on_the_warnings_of_dependencies(tmp_path, ci, failing):
    (tmp_path / "test_probes.py").write_text(PROBES)
    command = [sys.executable, "-m", "pytest", "-c", "pyproject.toml", "-p", "tests.warning_policy", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, env=os.environ | {"CI": ci}, capture_output=True, text=True, check=False)
    assert set(re.findall(r"^FAILED \S*::test_(\w+)", done.stdout, re.MULTILINE)) == failing, done.stdout


@pytest.mark.parts
def test_each_warning_of_the_package_has_its_category():
    sources = [path for path in PACKAGE.rglob("*.py") if "warn(" in path.read_text()]
    warnings = [call for path in sources for call in calls(path) if ast.unparse(call.func) in ("warn", "warnings.warn")]
    assert warnings
    assert [ast.unparse(call) for call in warnings if "RaftlogWarning" not in map(ast.unparse, call.args)] == []
