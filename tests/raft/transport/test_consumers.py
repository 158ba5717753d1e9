"""The consumers in a real Daphne server accept nodes and clients of the cluster, and refuse all others."""

import http.client
import itertools
import os
import socket
import stat
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import msgspec
import pytest
from websockets.client import ClientProtocol
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.frames import Frame
from websockets.sync.client import ClientConnection, connect
from websockets.uri import parse_uri

from raftlog.raft.consensus.messages import RequestVoteResponse
from raftlog.raft.server.node_request import NodeRequest
from raftlog.raft.transport.client import NodeClient
from raftlog.raft.transport.client_messages import CLIENT_CODEC, Propose
from raftlog.raft.transport.close_codes import (
    BAD_FRAME,
    BAD_TAG,
    FRAME_TOO_LARGE,
    TIMEOUT,
    UNKNOWN_NODE,
    WRONG_NODE,
    WRONG_SECRET,
)
from raftlog.raft.transport.consumers import MAX_UNAUTHENTICATED
from raftlog.raft.transport.frames import MAX_FRAME_BYTES, PEER_CODEC
from raftlog.raft.transport.handshake import CLIENT, CLIENT_PATH, PEER, PEER_PATH, ClientHandshake, Proof, Session
from tests.marks import exhaustive
from tests.raft.transport.conftest import SECRET, WAIT, Answers, EchoNode, channel_to, identity, proposal, vote
from tests.raft.transport.echo_requests import GetEchoStatus, GetRefusals
from tests.waiting import wait_until


def open_socket(node: EchoNode, path: str = "/raft/peer/", **options: Any) -> ClientConnection:
    raw = socket.create_connection(("127.0.0.1", node.port), WAIT)
    return connect(f"{node.address()}{path}", compression=None, sock=raw, max_size=None, **options)


def authenticated(socket: ClientConnection, node_id: str = "a") -> Session[Any]:
    handshake = ClientHandshake(identity(node_id), PEER, PEER_CODEC, recipient="b")
    socket.send(handshake.hello())
    while handshake.session is None:
        data = socket.recv(WAIT)
        assert isinstance(data, bytes)
        for answer in handshake.receive(data):
            socket.send(answer)
    return handshake.session


def closed_with(socket: ClientConnection) -> tuple[int, str]:
    try:
        while True:
            socket.recv(WAIT)
    except ConnectionClosed as closed:
        if closed.rcvd is None:
            raise
        return closed.rcvd.code, closed.rcvd.reason


def send(node: EchoNode, request: NodeRequest[Any]) -> Any:
    client = NodeClient(node.address(), [SECRET], "c")
    try:
        return client.send(request)
    finally:
        client.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "code", "reason"),
    [
        (b"", BAD_FRAME, "hello cannot be decoded"),
        (b"\x00\xff garbage", BAD_FRAME, "hello cannot be decoded"),
        *exhaustive(
            ("text", BAD_FRAME, "a text frame"),
            (b"\x91" * 8193, FRAME_TOO_LARGE, "the limit is MAX_HANDSHAKE_BYTES 8192"),
            (b"\x91" * 2_000_000, 1009, ""),
        ),
    ],
)
def test_garbage_before_the_proof_closes_with_a_reason(
    echo_node: EchoNode, data: bytes | str, code: int, reason: str
) -> None:
    """A message that is not a hello only ends its own connection, with the reason."""
    with open_socket(echo_node) as socket:
        socket.send(data)
        closed = closed_with(socket)
    assert closed[0] == code
    assert reason in closed[1]


def test_a_false_proof_closes_with_wrong_secret(echo_node: EchoNode) -> None:
    """A client without the key is refused at the second step."""
    handshake = ClientHandshake(identity("a"), PEER, PEER_CODEC, recipient="b")
    with open_socket(echo_node) as socket:
        socket.send(handshake.hello())
        socket.recv(WAIT)
        socket.send(msgspec.msgpack.encode(Proof(b"?" * 32)))
        assert closed_with(socket)[0] == WRONG_SECRET


def test_a_browser_is_refused(echo_node: EchoNode) -> None:
    """A page in a browser sends its Origin, and gets no WebSocket."""
    with pytest.raises(InvalidStatus) as caught:
        open_socket(echo_node, origin="http://127.0.0.1")
    assert caught.value.response.status_code == 403


def test_refusals_are_counted(start_echo_node: Callable[..., EchoNode]) -> None:
    """Each reason has a counter."""
    node = start_echo_node()
    for _ in range(3):
        with open_socket(node) as socket:
            socket.send(b"?")
            closed_with(socket)
    refusals = send(node, GetRefusals())
    assert refusals["connections"] == {"bad frame": 3}
    frames = refusals["frames"]
    assert frames.pop("bad frame") == 3
    assert set(frames.values()) == {0}


def test_all_other_paths_go_to_the_projects_application(echo_node: EchoNode) -> None:
    """The project's application gets all other WebSockets, and all HTTP requests, even for raft's paths."""
    with open_socket(echo_node, "/elsewhere/") as socket:
        assert socket.recv(WAIT) == "fallback"
    for path in ("/", "/raft/peer/"):
        connection = http.client.HTTPConnection("127.0.0.1", echo_node.port, timeout=WAIT)
        connection.request("GET", path)
        assert connection.getresponse().read() == b"fallback"
        connection.close()


def large(session: Session[Any]) -> bytes:
    return bytes(MAX_FRAME_BYTES + 1)


def flipped(session: Session[Any]) -> bytes:
    frame = bytearray(next(session.writer.frames([vote(1)])))
    frame[-1] ^= 1
    return bytes(frame)


def skipped(session: Session[Any]) -> bytes:
    next(session.writer.frames([vote(1)]))
    return bytes(next(session.writer.frames([vote(2)])))


def of_another(session: Session[Any]) -> bytes:
    return bytes(next(session.writer.frames([vote(1, sender="c")])))


def to_another(session: Session[Any]) -> bytes:
    return bytes(next(session.writer.frames([vote(1, sender="m", recipient="c")])))


def unwelcome(session: Session[Any]) -> bytes:
    """A message that the node's service refuses."""
    return bytes(next(session.writer.frames([vote(1, last_log_index=666, sender="m")])))


@pytest.mark.parametrize(
    ("make", "code", "reason"),
    [
        (large, FRAME_TOO_LARGE, f"frame is {MAX_FRAME_BYTES + 1} bytes, the limit is MAX_FRAME_BYTES"),
        (flipped, BAD_TAG, "tag of a frame"),
        (skipped, BAD_TAG, "sequence is 2 instead of 1"),
        (of_another, WRONG_NODE, "a message from 'c' to 'b' on the connection from 'm' to 'b'"),
        (to_another, WRONG_NODE, "a message from 'm' to 'c'"),
        (unwelcome, UNKNOWN_NODE, "from 'm'"),
    ],
)
def test_a_bad_frame_ends_its_connection_and_no_other(
    echo_node: EchoNode, make: Callable[[Session[Any]], bytes], code: int, reason: str
) -> None:
    """A wrong frame also ends an authenticated connection, with the reason. Other connections stay."""
    answers = Answers()
    other = channel_to(echo_node.address(), answers)
    other.connect()
    with open_socket(echo_node) as socket:
        socket.send(make(authenticated(socket, "m")))
        closed = closed_with(socket)
    assert closed[0] == (code)
    assert reason in closed[1]
    other.send([vote(5)])
    answers.wait(lambda: len(answers.messages) == 1)
    other.close()
    answers.wait(lambda: len(answers.closed) == 1)


def test_a_node_outside_the_cluster_is_refused(echo_node: EchoNode) -> None:
    """A node outside the configuration is refused once it has proved to hold the secret."""
    with open_socket(echo_node) as socket:
        handshake = ClientHandshake(identity("nonmember"), PEER, PEER_CODEC, recipient="b")
        socket.send(handshake.hello())
        data = socket.recv(WAIT)
        assert isinstance(data, bytes)
        with suppress(ConnectionClosed):  # the node may refuse the first answer before the second is sent
            for answer in handshake.receive(data):
                socket.send(answer)
        assert closed_with(socket) == (UNKNOWN_NODE, "'nonmember' is not a member of this cluster")


def test_the_unix_socket_is_for_this_user_only(echo_node: EchoNode) -> None:
    """The socket's mode allows only this user to connect."""
    assert stat.S_IMODE(os.stat(echo_node.unix_socket).st_mode) == 0o600


def test_each_connection_has_a_thread(echo_node: EchoNode) -> None:
    channel = channel_to(echo_node.address(), Answers(), identity("d"))
    channel.connect()
    channel.send([vote(1, sender="d")])
    channel.answers.wait(lambda: bool(channel.answers.messages))
    started = send(echo_node, GetEchoStatus())["started"]
    channel.close()
    assert "service-d" in started


def test_an_error_of_the_nodes_disk_ends_the_node_and_not_just_the_connection(
    start_echo_node: Callable[..., EchoNode],
) -> None:
    """A failing disk and a lost connection both raise an OSError. The disk's error must end the node."""
    node = start_echo_node()
    answers = Answers()
    channel = channel_to(node.address(), answers)
    channel.connect()
    channel.send([vote(1, last_log_index=5)])
    answers.wait(lambda: bool(answers.closed))
    channel.close()
    assert send(node, GetEchoStatus())["died"] == ["[Errno 5] the disk has failed"]


def test_answers_are_coalesced(echo_node: EchoNode) -> None:
    """A frame of many requests is answered in few frames."""
    with open_socket(echo_node) as socket:
        session = authenticated(socket, "m")
        socket.send(bytes(next(session.writer.frames([vote(term, sender="m") for term in range(500)]))))
        received: list[Any] = []
        frames = 0
        while len(received) < 500:
            data = socket.recv(WAIT)
            assert isinstance(data, bytes)
            received += session.reader.messages(data)
            frames += 1
    assert [answer.term for answer in received] == list(range(500))
    assert all(type(answer) is RequestVoteResponse for answer in received)
    assert frames <= 5


def test_a_client_that_sends_nothing_is_dropped(start_echo_node: Callable[..., EchoNode]) -> None:
    """The handshake has a time limit."""
    with open_socket(start_echo_node(handshake_timeout=0.1)) as socket:
        assert closed_with(socket) == (TIMEOUT, "the handshake took more than 0.1 s")


def test_a_client_that_does_not_read_is_dropped(start_echo_node: Callable[..., EchoNode]) -> None:
    """Unread outcomes count as waiting proposals. If there are too many, the node closes the connection."""
    node = start_echo_node(max_waiting_proposals=8)
    with raw_socket(node) as (sock, protocol, session):
        sock.settimeout(WAIT)
        body = bytes(200 * 1024)
        deadline = time.monotonic() + WAIT
        for number in itertools.count():
            assert time.monotonic() < deadline, "the node never ended the connection"
            message = Propose(number, 5.0, [proposal(number + 1, body)])
            for frame in session.writer.frames([message]):
                protocol.send_binary(frame)
            try:
                sock.sendall(b"".join(protocol.data_to_send()))
            except OSError:
                break
            if number == 0:  # a busy node may get all messages in one batch, and refuse it before it proposes any
                wait_until(lambda: send(node, GetEchoStatus())["proposed"], "the node accepts the first proposal", WAIT)
    assert send(node, GetRefusals())["connections"] == {"overloaded": 1}


def test_a_peer_that_does_not_read_is_dropped(start_echo_node: Callable[..., EchoNode]) -> None:
    """Answers to a peer wait in a queue of limited size. When it is full, the connection ends."""
    node = start_echo_node()
    with raw_socket(node, PEER) as (sock, protocol, session):
        sock.settimeout(WAIT)
        requests = [vote(term, sender="m") for term in range(2000)]
        deadline = time.monotonic() + WAIT
        while True:
            assert time.monotonic() < deadline, "the node never ended the connection"
            for frame in session.writer.frames(requests):
                protocol.send_binary(frame)
            try:
                sock.sendall(b"".join(protocol.data_to_send()))
            except OSError:
                break
    assert send(node, GetRefusals())["connections"] == {"overloaded": 1}


@contextmanager
def raw_socket(node: EchoNode, role: str = CLIENT) -> Iterator[tuple[socket.socket, ClientProtocol, Session[Any]]]:
    """An authenticated connection without a thread that reads."""
    path, codec = (PEER_PATH, PEER_CODEC) if role == PEER else (CLIENT_PATH, CLIENT_CODEC)
    protocol = ClientProtocol(parse_uri(f"{node.address()}{path}"))
    handshake: ClientHandshake[Any] = ClientHandshake(identity("m"), role, codec)
    with socket.create_connection(("127.0.0.1", node.port)) as sock:
        protocol.send_request(protocol.connect())
        outgoing: list[bytes] = []
        while handshake.session is None:
            for data in outgoing:
                protocol.send_binary(data)
            sock.sendall(b"".join(protocol.data_to_send()))
            protocol.receive_data(sock.recv(65536))
            outgoing = []
            for event in protocol.events_received():
                if isinstance(event, Frame):
                    outgoing += handshake.receive(bytes(event.data))
                else:
                    outgoing.append(handshake.hello())
        yield sock, protocol, handshake.session


def test_a_member_connects_despite_many_unauthenticated_connections(
    start_echo_node: Callable[..., EchoNode],
) -> None:
    """Idle WebSockets would stay until the handshake times out. The oldest are dropped, but no authenticated one."""
    node = start_echo_node(handshake_timeout=600.0)
    host, port = node.address("ws").removeprefix("ws://").split(":")
    upgrade = (
        f"GET /raft/peer/ HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    ).encode()
    early_answers = Answers()
    early = channel_to(node.address(), early_answers, identity("early"))
    early.connect()
    idle = [socket.create_connection((host, int(port))) for _ in range(MAX_UNAUTHENTICATED + 20)]
    try:
        for sock in idle:
            sock.sendall(upgrade)
            sock.settimeout(WAIT)
            assert sock.recv(1000).startswith(b"HTTP/1.1 101")
        answers = Answers()
        channel = channel_to(node.address("ws"), answers)
        channel.connect()
        channel.send([vote(1)])
        answers.wait(lambda: len(answers.messages) == 1)
        assert sum(is_open(sock) for sock in idle) <= MAX_UNAUTHENTICATED
        assert not is_open(idle[0])
        assert is_open(idle[-1])
        early.send([vote(1, sender="early")])
        early_answers.wait(lambda: len(early_answers.messages) == 1)
        early.close()
        channel.close()
    finally:
        for sock in idle:
            sock.close()


def is_open(sock: socket.socket) -> bool:
    sock.settimeout(0.01)
    try:
        return bool(sock.recv(1000))
    except TimeoutError:
        return True
    except ConnectionError:
        return False
