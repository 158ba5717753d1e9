"""Where a node listens, which addresses it refuses, and how it stops."""

import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from raftlog.exceptions.transport import TransportError
from raftlog.raft.transport.client import NodeClient
from raftlog.raft.transport.local import remove_stale_socket
from tests.raft.transport.conftest import SECRET, WAIT, EchoNode
from tests.raft.transport.echo_requests import GetEchoStatus


@pytest.mark.slow
def test_a_port_in_use_is_an_error() -> None:
    """run() raises and says which address."""
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(TransportError, match=f"cannot listen on 127.0.0.1:{port}"):
            EchoNode(port=port)


def test_a_file_in_the_way_of_the_socket_is_an_error(socket_directory: Path) -> None:
    """raftlog removes an old socket, but never another file."""
    path = socket_directory / "node.sock"
    path.write_text("precious")
    with pytest.raises(TransportError, match="exists and is not a socket"):
        EchoNode(unix_socket=str(path))
    assert path.read_text() == "precious"


def test_the_socket_of_a_killed_node_is_replaced(
    start_echo_node: Callable[..., EchoNode], socket_directory: Path
) -> None:
    """After kill -9 the socket's file stays, and the next node replaces it. A clean end removes it."""
    path = socket_directory / "node.sock"
    node = start_echo_node(unix_socket=str(path))
    node.process.kill()
    node.stop()
    assert path.exists()
    node = start_echo_node(unix_socket=str(path))
    client = NodeClient(node.address("unix"), [SECRET], "c")
    client.send(GetEchoStatus())
    assert node.stop() == 0
    client.close()
    assert not path.exists()


def test_a_socket_in_use_is_left_alone(socket_directory: Path) -> None:
    """A node does not remove the socket of a running process."""
    path = str(socket_directory / "node.sock")
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(path)
        other.listen()
        with pytest.raises(TransportError, match="another process listens"):
            remove_stale_socket(path)
    remove_stale_socket(path)
    assert not Path(path).exists()
    remove_stale_socket(path)


def test_a_process_that_serves_nothing_imports_no_reactor() -> None:
    """A process can have only one Twisted reactor. Only `raft run` may choose it."""
    imported = "raftlog.raft.transport.client, raftlog.raft.transport.consumers"
    program = f"import sys, {imported}; sys.exit('twisted' in sys.modules or 'daphne' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False, timeout=WAIT).returncode == 0


@pytest.mark.slow
def test_a_server_that_was_stopped_before_run_ends_at_once() -> None:
    """A signal that comes early still ends the process."""
    program = (
        "from raftlog.raft.transport.daphne import DaphneServer\n"
        "server = DaphneServer(None, '127.0.0.1', 0)\n"
        "server.stop()\n"
        "server.run()\n"
    )
    assert subprocess.run([sys.executable, "-c", program], check=False, timeout=WAIT).returncode == 0
