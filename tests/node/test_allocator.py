"""Threads of a node share few heaps of the C library."""

import os
import subprocess
import sys

import pytest

# Twelve threads allocate at once. It prints whether use_few_heaps() worked, and glibc lists its heaps on stderr.
PROGRAM = """
import ctypes, sys, threading
from raftlog.node.allocator import use_few_heaps

done = sys.argv[1] == "few" and use_few_heaps()
kept, everybody = [], threading.Barrier(12)

def allocate():
    everybody.wait()
    kept.append([bytes(2000) for _ in range(500)])  # beyond what Python allocates by itself
    everybody.wait()

threads = [threading.Thread(target=allocate) for _ in range(12)]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
print(done)
if hasattr(library := ctypes.CDLL(None), "malloc_stats"):
    library.malloc_stats()
"""


def heaps(how, **environment):
    found = subprocess.run(
        [sys.executable, "-c", PROGRAM, how], capture_output=True, text=True, check=True, env=os.environ | environment
    )
    return found.stdout.strip() == "True", found.stderr.count("Arena ")


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="glibc's allocator is Linux's")
def test_threads_share_two_heaps():
    """The process has a first heap. Without raftlog's setting, each thread would get another one."""
    done, few = heaps("few")
    if not done:
        pytest.skip("this C library is not glibc")
    assert few == 2
    assert heaps("many")[1] > 5


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="glibc's allocator is Linux's")
def test_a_number_of_heaps_in_the_environment_is_kept():
    assert heaps("few", MALLOC_ARENA_MAX="5")[0] is False
