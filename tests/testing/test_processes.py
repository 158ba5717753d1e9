"""The harness starts, kills, pauses and ends real processes, whatever ends the one that started them."""

import os
import signal
import socket
import subprocess
import sys
import tempfile
import textwrap
from pathlib import Path

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.testing import processes
from raftlog.testing.processes import PORTS, ProcessCluster, ProcessTimeout, free_ports, leader_of
from tests.process_state import state_of
from tests.waiting import wait_until

pytestmark = pytest.mark.processes

# Replaces `manage.py raft run`. It prints that it is ready, and ends with exit code 0 after SIGTERM.
NODE = """
import os, signal, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
print("ready", sys.argv[1:], os.environ["RAFTLOG_NODE_ID"], flush=True)
while True:
    signal.pause()
"""


@pytest.fixture
def cluster(tmp_path):
    script = tmp_path / "node.py"
    script.write_text(NODE)
    with ProcessCluster(2, tmp_path / "nodes", command=[sys.executable, str(script)]) as cluster:
        yield cluster


def test_nodes_are_started_paused_killed_and_started_again(cluster):
    cluster.start()
    node = cluster["a"]
    wait_until(lambda: node.output().endswith("ready ['raft', 'run'] a"))
    node.pause()
    wait_until(lambda: state_of(node.pid) == "T")
    node.resume()
    wait_until(lambda: state_of(node.pid) != "T")
    node.kill()
    assert not node.is_running
    assert cluster["b"].is_running
    first = node.pid
    node.start()
    assert node.pid != first
    wait_until(lambda: node.output().count("ready") == 2)
    assert node.stop() == 0


def test_a_node_that_runs_is_not_started_twice(cluster):
    cluster["a"].start()
    with pytest.raises(RaftlogError, match="already running"):
        cluster["a"].start()


def test_closing_ends_even_a_paused_node(cluster):
    cluster.start()
    cluster["a"].pause()
    cluster.close()
    assert cluster.running == []


def test_a_timeout_names_the_state_of_each_node(cluster):
    cluster["a"].start()
    wait_until(lambda: "ready" in cluster["a"].output())
    cluster["a"].kill()
    with pytest.raises(ProcessTimeout, match=r"a leader.*(?s:.*)a: is not running; it printed last:\nready"):
        cluster.wait_for_leader(timeout=0.05)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux kills a process when its parent ends")
def test_nodes_die_with_a_parent_that_is_killed(tmp_path):
    """A test or a demo leaves no nodes behind, even after SIGKILL."""
    script = tmp_path / "node.py"
    script.write_text(NODE)
    parent = textwrap.dedent(f"""
        import signal, sys
        from pathlib import Path
        from django.conf import settings
        settings.configure(SECRET_KEY="a key for tests only")
        from raftlog.testing.processes import ProcessCluster
        cluster = ProcessCluster(1, Path({str(tmp_path / "nodes")!r}), command=[sys.executable, {str(script)!r}])
        cluster.start()
        print(cluster["a"].pid, flush=True)
        signal.pause()
    """)
    with subprocess.Popen(
        [sys.executable, "-c", parent], stdout=subprocess.PIPE, cwd=Path(__file__).parents[2]
    ) as process:
        pid = int(process.stdout.readline())
        wait_until(lambda: "ready" in (tmp_path / "nodes" / "a" / "node.log").read_text())
        os.kill(process.pid, signal.SIGKILL)
    wait_until(lambda: state_of(pid) in ("", "Z"))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux kills a process when its parent ends")
def test_a_management_command_dies_with_a_parent_that_is_killed(tmp_path):
    """subprocess.run() also leaves its child behind if Ctrl-C arrives while it starts that child."""
    pid_file = tmp_path / "pid"
    child = f"import os, signal; open({str(pid_file)!r}, 'w').write(str(os.getpid())); signal.alarm(60); signal.pause()"
    parent = textwrap.dedent(f"""
        import sys
        from pathlib import Path
        from raftlog.testing.processes import ProcessCluster
        ProcessCluster(1, Path({str(tmp_path)!r}), command=[sys.executable, "-c", {child!r}])["a"].manage("migrate")
    """)
    with subprocess.Popen([sys.executable, "-c", parent], cwd=Path(__file__).parents[2]) as process:
        pid = int(wait_until(lambda: pid_file.exists() and pid_file.read_text()))
        process.kill()
    wait_until(lambda: state_of(pid) in ("", "Z"), "the command has ended", 30)


def test_free_ports_are_distinct_not_in_use_and_outside_the_ephemeral_range(monkeypatch):
    with socket.socket() as listener:
        taken = free_ports(1)[0]
        listener.bind(("127.0.0.1", taken))
        listener.listen()
        monkeypatch.setattr(processes, "PORTS", range(taken, taken + 50))
        found = free_ports(5)
    assert len(set(found)) == 5
    assert taken not in found
    assert PORTS.stop <= 32_768


def test_no_port_is_given_to_two_processes_although_none_listens(tmp_path):
    program = "from raftlog.testing.processes import free_ports\nfor _ in range(50): print(*free_ports(3))"
    command, environment = [sys.executable, "-c", program], os.environ | {"TMPDIR": str(tmp_path)}
    takers = [subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) for _ in range(4)]
    ports = [port for taker in takers for port in taker.communicate()[0].split()]
    assert len(set(ports)) == len(ports) == 600


def test_asking_for_more_ports_than_the_range_has_fails(monkeypatch):
    monkeypatch.setattr(processes, "PORTS", PORTS[:3])
    with pytest.raises(OSError, match="of 4 free ports in 20000 to 20002"):
        free_ports(4)


@pytest.mark.parametrize("plant", [os.symlink, os.link, lambda target, path: os.mkfifo(path)])
def test_the_counter_of_ports_is_not_written_through_a_link_or_into_a_pipe(tmp_path, monkeypatch, plant):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    (target := tmp_path / "target").touch()
    plant(target, tmp_path / f"raftlog-ports-{os.geteuid()}")
    with pytest.raises(OSError, match="remove it, or set TMPDIR"):
        free_ports(1)
    assert target.read_bytes() == b""


def test_a_counter_of_ports_that_belongs_to_another_user_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    user = os.geteuid() + 1
    (counter := tmp_path / f"raftlog-ports-{user}").touch()
    monkeypatch.setattr(os, "geteuid", lambda: user)
    with pytest.raises(PermissionError, match=f"file of user {user}"):
        free_ports(1)
    assert counter.read_bytes() == b""


def test_the_leader_is_the_one_of_the_newest_term():
    statuses = {
        "a": {"role": "leader", "current_term": 2},
        "b": {"role": "leader", "current_term": 3},
        "c": {"role": "follower", "current_term": 3},
        "d": None,
    }
    assert leader_of(statuses) == "b"
    assert leader_of(statuses, other_than=["b"]) == "a"
    assert leader_of({"c": statuses["c"]}) is None
