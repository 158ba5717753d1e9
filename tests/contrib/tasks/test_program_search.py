"""The search for an attempt's programs reads the host's process table a fixed number of times."""

import subprocess
import sys
from contextlib import ExitStack
from unittest import mock

import psutil
import pytest

from raftlog.contrib.tasks.programs import ThreadPrograms

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists a thread's children")


def count_scans(count):
    """Return how often the process table is read to find `count` shells, each of which has a child."""
    programs = ThreadPrograms()
    with ExitStack() as stack:
        for _ in range(count):
            shell = subprocess.Popen(["sh", "-c", "sleep 100 & echo; wait"], stdout=subprocess.PIPE)
            stack.enter_context(shell)
            stack.callback(programs.kill)
            shell.stdout.readline()
        with (
            mock.patch.object(psutil, "pids", wraps=psutil.pids) as pids,
            mock.patch.object(psutil.Process, "children", autospec=True, side_effect=psutil.Process.children) as scans,
        ):
            assert len(programs.running()) == 2 * count
    return pids.call_count + scans.call_count


def test_more_programs_need_no_more_scans():
    assert count_scans(5) == count_scans(1)
