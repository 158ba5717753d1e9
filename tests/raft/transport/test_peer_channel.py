"""The outgoing connection to a peer works with a real Daphne server."""

import socket
import ssl
import threading
import time
from collections.abc import Callable

import pytest

from raftlog.exceptions.transport import HandshakeRefused, TransportError
from raftlog.raft.consensus.messages import AppendEntriesResponse, RequestVoteResponse
from raftlog.raft.transport.close_codes import TIMEOUT, WRONG_CLUSTER, WRONG_NODE, WRONG_SECRET
from raftlog.raft.transport.handshake import RemoteHello
from raftlog.raft.transport.streams import Target
from tests.raft.transport.conftest import WAIT, Answers, EchoNode, channel_to, identity, vote
from tests.raft.transport.echo_requests import GetEchoStatus
from tests.raft.transport.messages import append


def test_requests_are_answered_in_order(echo_node: EchoNode) -> None:
    answers = Answers()
    remotes: list[RemoteHello] = []
    channel = channel_to(echo_node.address(), answers, on_hello=remotes.append)
    channel.connect()
    assert [remote.incarnation for remote in remotes] == ["incarnation-b"]
    for term in range(100):
        channel.send([vote(term)])
    answers.wait(lambda: len(answers.messages) == 100)
    assert [message.term for message in answers.messages] == list(range(100))
    channel.close()
    # The channel's own end and the other side's answer may come in any order.
    answers.wait(lambda: len(answers.closed) == 1)
    assert answers.closed[0].startswith("closed by")


@pytest.mark.parametrize("mebibytes", [1, 8])
def test_large_messages_let_urgent_ones_through(echo_node: EchoNode, mebibytes: int) -> None:
    """An entry of several MiB is sent in chunks. Urgent messages get answers before its last chunk."""
    answers = Answers()
    channel = channel_to(echo_node.address(), answers)
    channel.connect()
    urgent = iter(range(1, 1000))
    channel.send([append(mebibytes << 20), vote(1000)], lambda: [vote(next(urgent))])
    answers.wait(lambda: len(answers.messages) == mebibytes * 4 + 2)
    channel.close()
    answers.wait(lambda: bool(answers.closed))
    *early, large, last = answers.messages
    assert [type(message) for message in early] == [RequestVoteResponse] * (mebibytes * 4)
    assert type(large) is AppendEntriesResponse
    assert large.match_index == mebibytes << 20
    assert last.term == 1000


@pytest.mark.parametrize(
    ("who", "peer_id", "code"),
    [
        (identity("a", secret_keys=[b"another secret key"]), "b", WRONG_SECRET),
        (identity("a", cluster="other"), "b", WRONG_CLUSTER),
        (identity("a"), "c", WRONG_NODE),
    ],
)
def test_a_refusal_has_a_code_and_a_reason(echo_node: EchoNode, who: object, peer_id: str, code: int) -> None:
    """The peer thread logs the reason that the other side gives."""
    channel = channel_to(echo_node.address(), Answers(), who, peer_id=peer_id)  # type: ignore[arg-type]
    with pytest.raises(HandshakeRefused) as caught:
        channel.connect()
    assert caught.value.code == code


def test_a_refused_frame_is_reported(echo_node: EchoNode) -> None:
    """The node that made the connection also counts the frames that it refuses."""
    answers, refused = Answers(), []
    channel = channel_to(
        echo_node.address(), answers, on_refused=lambda code, reason, peer: refused.append((code, peer))
    )
    channel.connect()
    channel.peer_id = "c"
    channel.send([vote(1)])
    answers.wait(lambda: bool(answers.closed))
    assert refused == [(WRONG_NODE, "c")]


def test_a_channel_connects_again_after_its_connection_was_lost(start_echo_node: Callable[..., EchoNode]) -> None:
    """A lost connection ends receive(). The next one works."""
    node = start_echo_node()
    answers = Answers()
    channel = channel_to(node.address(), answers)
    channel.connect()
    node.stop()
    answers.wait(lambda: len(answers.closed) == 1)
    with pytest.raises(TransportError):
        channel.send([vote(1)])
    with pytest.raises(OSError, match="refused"):
        channel.connect()
    start_echo_node(port=node.port)
    channel.connect()
    channel.send([vote(2)])
    answers.wait(lambda: len(answers.messages) == 1)
    channel.close()
    answers.wait(lambda: len(answers.closed) == 2)


def test_a_newer_connection_of_a_peer_replaces_the_older(start_echo_node: Callable[..., EchoNode]) -> None:
    """A peer may have a new connection when its old one ends. The node must not take the peer for lost."""
    node = start_echo_node()
    old, new = Answers(), Answers()
    first, second = channel_to(node.address(), old), channel_to(node.address(), new)
    first.connect()
    second.connect()
    old.wait(lambda: len(old.closed) == 1)
    assert "replaced by a newer connection" in old.closed[0]
    second.send([vote(1)])
    new.wait(lambda: len(new.messages) == 1)
    from raftlog.raft.transport.client import NodeClient
    from tests.raft.transport.conftest import SECRET

    client = NodeClient(node.address(), [SECRET], "c")
    assert client.send(GetEchoStatus())["connected"] == ["a", "a"]
    assert client.send(GetEchoStatus())["disconnected"] == []
    second.close()
    new.wait(lambda: len(new.closed) == 1)
    deadline = time.monotonic() + WAIT
    while client.send(GetEchoStatus())["disconnected"] != ["a"]:
        assert time.monotonic() < deadline
    client.close()


def test_tls_without_and_with_client_certificates(
    start_echo_node: Callable[..., EchoNode], certificates: dict[str, str]
) -> None:
    """With wss, the client verifies the server. If a CA is set, the server also demands a certificate of the client."""
    ca = certificates["ca_certificate"]
    server = [certificates["server_certificate"], certificates["server_key"]]
    plain, named = ssl.create_default_context(cafile=ca), ssl.create_default_context(cafile=ca)
    named.load_cert_chain(certificates["client_certificate"], certificates["client_key"])
    open_node, closed_node = start_echo_node(tls=server), start_echo_node(tls=[*server, ca])
    for node, context in ((open_node, plain), (closed_node, named)):
        answers = Answers()
        channel = channel_to(node.address("wss"), answers, client_tls=lambda context=context: context)
        channel.connect()
        channel.send([vote(1), append(1 << 20), vote(2)])
        answers.wait(lambda answers=answers: len(answers.messages) == 3)  # type: ignore[misc]
        channel.close()
        answers.wait(lambda answers=answers: len(answers.closed) == 1)  # type: ignore[misc]
    for node, context in ((closed_node, plain), (open_node, ssl.create_default_context())):
        with pytest.raises((OSError, TransportError)):
            channel_to(node.address("wss"), Answers(), client_tls=lambda context=context: context).connect()


class Silent:
    """A server that accepts connections and never sends anything."""

    def __init__(self) -> None:
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.address = f"ws://127.0.0.1:{self.socket.getsockname()[1]}"


def test_connecting_to_a_silent_server_times_out() -> None:
    """connect() ends at its timeout."""
    server = Silent()
    with server.socket, pytest.raises(HandshakeRefused, match="no answer") as caught:
        channel_to(server.address, Answers(), connect_timeout=0.1).connect()
    assert caught.value.code == TIMEOUT


def test_the_wrong_scheme_is_explained(start_echo_node: Callable[..., EchoNode], certificates: dict[str, str]) -> None:
    node = start_echo_node(tls=[certificates["server_certificate"], certificates["server_key"]])
    with pytest.raises(TransportError, match="Check the port and the scheme"):
        channel_to(node.address("ws"), Answers()).connect()


def test_close_wakes_a_blocked_connect() -> None:
    """Another thread's close() ends connect() long before its timeout."""
    server = Silent()
    failed: list[Exception] = []
    channel = channel_to(server.address, Answers(), connect_timeout=60.0)

    def connect() -> None:
        try:
            channel.connect()
        except (OSError, TransportError) as error:
            failed.append(error)

    thread = threading.Thread(target=connect)
    with server.socket:
        thread.start()
        accepted, _ = server.socket.accept()
        accepted.recv(1)
        channel.close()
        thread.join(WAIT)
        accepted.close()
    assert failed


@pytest.mark.slow
@pytest.mark.parametrize("closed_by", ["timeout", "close"])
def test_a_send_to_a_stopped_node_ends(start_echo_node: Callable[..., EchoNode], closed_by: str) -> None:
    """The other side reads nothing. Then send() ends at its timeout, or at once after close()."""
    import os
    import signal

    node = start_echo_node()
    answers = Answers()
    channel = channel_to(node.address(), answers, silence_timeout=1.5 if closed_by == "timeout" else 60.0)
    channel.connect()
    node.pause()
    begun = threading.Event()
    if closed_by == "close":
        threading.Thread(target=lambda: begun.wait(WAIT) and (time.sleep(0.2), channel.close())).start()
    try:
        begun.set()
        with pytest.raises((OSError, TransportError)):
            channel.send([append(64 << 20)])
    finally:
        os.kill(node.process.pid, signal.SIGCONT)
    answers.wait(lambda: len(answers.closed) == 1)


@pytest.mark.parametrize(
    ("address", "target"),
    [
        ("ws://h:1", Target("ws", "h", 1)),
        ("wss://h", Target("wss", "h", 443)),
        ("ws://[::1]:2/", Target("ws", "::1", 2)),
        ("unix:/x/y", Target("unix", path="/x/y")),
        ("/x/y", Target("unix", path="/x/y")),
    ],
)
def test_each_form_of_an_address_is_parsed(address: str, target: Target) -> None:
    """All forms of an address are parsed."""
    assert Target.parse(address) == target


@pytest.mark.parametrize("address", ["http://h:1", "h:1", "", "ws://", "ws://h/path", "ws://h:99999", "ws://a..b:1"])
def test_wrong_addresses_are_transport_errors(address: str) -> None:
    """The peer thread must not die because of a wrong setting. After a TransportError it tries again later."""
    with pytest.raises(TransportError, match="address of b"):
        channel_to(address, Answers()).connect()
