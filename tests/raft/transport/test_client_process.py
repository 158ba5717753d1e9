"""The node sees the state of a client through a file descriptor."""

import os
import signal
import subprocess
import sys
from contextlib import closing

import pytest

from raftlog.raft.transport.client_process import ClientProcess
from tests.waiting import wait_until


@pytest.mark.skipif(not os.path.exists("/proc/self/task"), reason="this system has no /proc")
def test_a_process_that_computes_is_running_and_a_stopped_or_dead_one_is_not():
    with closing(ClientProcess()) as client:
        with subprocess.Popen([sys.executable, "-S", "-c", "while True: pass"]) as process:
            try:
                client.watch(os.open(f"/proc/{process.pid}/task", os.O_RDONLY))
                wait_until(client.is_running)
                process.send_signal(signal.SIGSTOP)
                wait_until(lambda: not client.is_running())
                process.send_signal(signal.SIGCONT)
                wait_until(client.is_running)
            finally:
                process.kill()
        assert not client.is_running()


def test_a_client_that_has_passed_no_descriptor_is_not_running():
    assert not ClientProcess().is_running()
