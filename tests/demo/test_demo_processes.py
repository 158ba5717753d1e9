"""The demo itself, with real processes: a leader is killed with SIGKILL while writers write, and nothing is lost."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftlog.utils import clock

pytestmark = pytest.mark.processes

ROOT = Path(__file__).parents[2]


ENVIRONMENT = os.environ | {"DJANGO_SETTINGS_MODULE": "demo_site.settings"}


def demo(*arguments):
    return [sys.executable, "manage.py", "demo", *arguments]


@pytest.mark.parametrize(
    ("options", "nodes", "killed"),
    [
        pytest.param([], 3, 1, id="default", marks=pytest.mark.long("clusters")),
        pytest.param(["--nodes", "7", "--kill", "3"], 7, 3, id="seven"),
    ],
)
def test_a_killed_leader_costs_no_acknowledged_command(tmp_path, options, nodes, killed):
    """The whole story: writes, kill -9, election, restart, catching up, comparison of all databases.

    The writes last until the leader is killed.
    """
    done = subprocess.run(
        demo(*options, "--commands", "600", "--json", "--dir", str(tmp_path / "demo")),
        cwd=ROOT, env=ENVIRONMENT, capture_output=True, text=True, timeout=240, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    result = json.loads(done.stdout.splitlines()[-1])
    assert result["ok"] is True
    assert result["nodes"] == nodes
    assert result["killed"] == killed
    assert result["acknowledged"] == 600
    assert result["transactions"] == 60
    assert (result["lost"], result["doubled"], result["databases_equal"]) == (0, 0, True)
    assert result["failover_ms"] > 0
    assert result["write_gap_ms"] > 0
    assert result["catch_up_ms"] > 0
    assert all(f"is up ({count} of {nodes})" in done.stderr for count in range(1, nodes + 1))
    assert "kill -9" in done.stderr
    assert processes_of(tmp_path) == []


def test_an_interrupted_demo_leaves_no_process_behind(tmp_path):
    directory = tmp_path / "demo"
    with subprocess.Popen(
        demo("--commands", "100000000", "--dir", str(directory)),
        cwd=ROOT, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a shell's background jobs ignore SIGINT
    ) as process:  # fmt: skip
        try:
            for line in process.stdout:
                if "was elected" in line:
                    break
            assert len(processes_of(tmp_path)) >= 3  # three nodes, and perhaps migrate
            process.send_signal(signal.SIGINT)
            process.communicate(timeout=60)
        finally:
            process.kill()
    assert process.returncode == 128 + signal.SIGINT
    deadline = clock.monotonic() + 10
    while processes_of(tmp_path):
        assert clock.monotonic() < deadline
        clock.sleep(0.05)


def processes_of(directory):
    """Pids of this user's processes whose environment names `directory`: the nodes of the demo there."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdecimal() and int(entry.name) != os.getpid():
            try:
                environment = (entry / "environ").read_bytes()
            except OSError:  # the process has ended, or belongs to another user
                continue
            if f"RAFTLOG_DATA_DIR={directory}".encode() in environment:
                found.append(int(entry.name))
    return found
