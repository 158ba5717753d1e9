"""A fork never hangs in an import that another thread has begun."""

import ast
import subprocess
import sys

import pytest

from raftlog.utils.import_locks import AWAITED_PACKAGES
from tests.architecture.source import PACKAGE, ROOT

SLOW_MODULE = """
import os, time, __main__
__main__.has_begun.set()
time.sleep({seconds})
importer = os.getpid()
"""
FORK_DURING_IMPORT = """
import os, signal, sys, threading
import raftlog.utils.forks
{setup}
lazy import {module} as slow

sys.path.append(sys.argv[1])
raftlog.__path__.append(sys.argv[1])
has_begun, parent = threading.Event(), os.getpid()
threading.Thread(target=lambda: slow.importer, daemon=True).start()
has_begun.wait()
if not os.fork():
    signal.alarm(20)
    print({outcome}, flush=True)
    os._exit(0)
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""
WHO_IMPORTED = '"parent" if slow.importer == parent else "child"'


def fork_during_import(directory, module, *, seconds=0.3, setup="", outcome=WHO_IMPORTED):
    (directory / "slow.py").write_text(SLOW_MODULE.format(seconds=seconds))
    program = FORK_DURING_IMPORT.format(module=module, setup=setup, outcome=outcome)
    ended = subprocess.run([sys.executable, "-c", program, directory], cwd=ROOT, capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()


def test_a_fork_waits_for_a_module_that_another_thread_is_importing(tmp_path):
    assert fork_during_import(tmp_path, "raftlog.slow") == "parent"


def test_a_child_repeats_an_import_that_the_fork_did_not_wait_for(tmp_path):
    setup = "raftlog.utils.import_locks.MAX_POLLS = 0"
    assert fork_during_import(tmp_path, "raftlog.slow", seconds=1, setup=setup) == "child"


def test_a_fork_does_not_wait_for_an_applications_import(tmp_path):
    setup = "raftlog.utils.import_locks.MAX_POLLS = 10**9"
    outcome = 'hasattr(sys.modules["slow"], "importer")'
    assert fork_during_import(tmp_path, "slow", seconds=30, setup=setup, outcome=outcome) == "False"


@pytest.mark.slow
def test_a_fork_waits_for_every_package_that_raftlog_imports_lazily():
    statements = [node for path in PACKAGE.rglob("*.py") for node in ast.parse(path.read_text()).body]
    lazy = [node for node in statements if getattr(node, "is_lazy", False)]
    modules = [node.module if isinstance(node, ast.ImportFrom) else node.names[0].name for node in lazy]
    assert {"raftlog"} < {module.partition(".")[0] for module in modules} <= AWAITED_PACKAGES
