"""A module that is imported on first use."""

import subprocess
import sys

import pytest

from tests.architecture.source import ROOT

SLOW_MODULE = """
import time, __main__
__main__.has_begun.set()
time.sleep(0.3)
value = 7
"""
FORK_DURING_IMPORT = """
import os, signal, sys, threading
from raftlog.utils.lazy import LazyModule

sys.path.append(sys.argv[1])
module, has_begun = LazyModule("slow_module"), threading.Event()
threading.Thread(target=lambda: module.value).start()
has_begun.wait()
if not os.fork():
    signal.alarm(10)
    os._exit(module.value)
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


@pytest.mark.slow
def test_a_child_can_use_a_module_that_another_thread_was_importing_during_the_fork(tmp_path):
    (tmp_path / "slow_module.py").write_text(SLOW_MODULE)
    assert subprocess.run([sys.executable, "-c", FORK_DURING_IMPORT, tmp_path], cwd=ROOT, check=False).returncode == 7
