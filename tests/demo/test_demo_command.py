"""`manage.py demo` refuses what it cannot show, and says why."""

import io
import signal
import socket

import pytest
from django.core.management.base import CommandError

from demo_site.bank.management.commands import demo
from demo_site.demo.scenario import Result
from raftlog.management.output import Output


@pytest.mark.parametrize(
    ("nodes", "kill", "commands", "words"),
    [
        (3, 2, 10, "of 3 nodes at most 1 may be down, since a majority (2)"),
        (3, 2, 10, "5 nodes survive 2"),
        (2, 1, 10, "at most 0"),
        (3, -1, 10, "negative"),
        (0, 0, 10, "--nodes 0"),
        (99, 1, 10, "1 to 25"),
        (3, 1, 0, "--commands 0"),
    ],
)
def test_what_cannot_be_shown_is_refused_with_the_reason(nodes, kill, commands, words):
    with pytest.raises(CommandError) as raised:
        demo.refuse_impossible(nodes, kill, commands)
    assert words in str(raised.value)


def test_the_page_needs_three_nodes():
    with pytest.raises(CommandError, match="--nodes 2: choose from 3 to 25"):
        demo.Command().handle(nodes=2, kill=None, commands=1, serve=True)


@pytest.mark.parametrize(("nodes", "kill"), [(1, 0), (3, 1), (5, 2), (7, 3)])
def test_any_minority_may_be_killed(nodes, kill):
    demo.refuse_impossible(nodes, kill, 10)


def test_a_directory_in_use_is_refused(tmp_path):
    assert demo.make_directory(tmp_path / "new").is_dir()
    (tmp_path / "file").touch()
    with pytest.raises(CommandError, match="not empty"):
        demo.make_directory(tmp_path)


def test_a_port_in_use_is_refused_before_anything_is_started(monkeypatch, tmp_path):
    monkeypatch.delattr(demo, "Room")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        with pytest.raises(CommandError, match=f"--port {port}: Address already in use. Choose another port"):
            demo.Command().handle(nodes=3, kill=None, commands=1, serve=True, port=port, dir=tmp_path / "data")
    assert not (tmp_path / "data").exists()
    demo.refuse_unusable_port(port)


@pytest.mark.parametrize("port", [-1, 65_536])
def test_a_port_that_does_not_exist_is_refused(port):
    with pytest.raises(CommandError, match="choose from 0 to 65535"):
        demo.refuse_unusable_port(port)


def test_sigterm_ends_it_by_the_same_way_as_ctrl_c(monkeypatch, tmp_path):
    """So that the nodes are ended; test_demo_processes.py tries it with Ctrl-C."""
    monkeypatch.setattr(demo.Command, "_play", lambda *arguments: signal.raise_signal(signal.SIGTERM))
    with pytest.raises(SystemExit) as ended:
        demo.Command().handle(nodes=3, kill=None, commands=1, dir=tmp_path, keep=True, serve=False)
    assert ended.value.code == 128 + signal.SIGTERM


@pytest.mark.parametrize("ok", [True, False])
def test_the_summary_says_whether_all_is_well(ok):
    stream = io.StringIO()
    result = Result(
        ok=ok, nodes=3, killed=1, acknowledged=1234, failover_ms=210.4, problems=[] if ok else ["1 lost: x"]
    )
    demo.tell(result, Output(stream))
    assert "1,234" in stream.getvalue()
    assert "raft playground" in stream.getvalue()
    assert "210 ms" in stream.getvalue()
    assert ("FAILED" in stream.getvalue()) != ok
    assert ("PROBLEM: 1 lost: x" in stream.getvalue()) != ok
