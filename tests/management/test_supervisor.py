"""No process of a command outlives the command's lock, unless it has made itself a daemon."""

import json
import os
import signal
import subprocess
import sys

import pytest

from raftlog.management import supervisor


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists the descendants of a process")
@pytest.mark.parametrize(("call", "survives"), [("setpgid(0, 0)", False), ("setsid()", True)])
def test_a_child_with_its_own_process_group_does_not_outlive_the_wrapper(call, survives):
    child = f"import os, time; os.{call}; print(os.getpid(), flush=True); time.sleep(60)"
    read_end, write_end = os.pipe()
    options = supervisor.Options(read_end, grace=0.1, orphan_timeout=0.1, has_own_group=True, ignored_signals=[])
    command = [sys.executable, "-I", supervisor.__file__, json.dumps(options._asdict())]
    command += ["sh", "-c", '"$@"; true', "sh", sys.executable, "-c", child]
    with subprocess.Popen(command, pass_fds=[read_end], stdout=subprocess.PIPE) as process:
        pid = int(process.stdout.readline())
        os.write(write_end, b"signal %d\n" % signal.SIGTERM)
    os.close(read_end)
    os.close(write_end)
    assert supervisor.kill(pid, signal.SIGKILL) == survives
