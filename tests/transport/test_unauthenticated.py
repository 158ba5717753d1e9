"""Few connections may be without a proof of the secret. They never keep out members of the cluster."""

from __future__ import annotations

import socket
from collections.abc import Callable

from raftlog.transport.refusals import Refusals
from raftlog.transport.unauthenticated import MAX_UNAUTHENTICATED, UnauthenticatedConnections
from tests.transport.conftest import WAIT, Answers, EchoNode, channel_to, vote


def test_the_oldest_unproved_connection_is_dropped_and_a_proved_one_stays() -> None:
    dropped: list[int] = []
    unauthenticated = UnauthenticatedConnections(Refusals(), limit=2)
    around = [
        unauthenticated.entered(
            number, {"client": ("h", 1), "extensions": {"raftlog.drop": lambda n=number: dropped.append(n)}}, ""
        )
        for number in range(5)
    ]
    around[0].__enter__()
    unauthenticated.leave(0)
    for each in around[1:]:
        each.__enter__()
    assert dropped == [1, 2]
    for each in around:
        each.__exit__(None, None, None)
    assert len(unauthenticated) == 0


def test_a_member_connects_although_strangers_hold_many_connections(
    start_echo_node: Callable[..., EchoNode],
) -> None:
    """Strangers open WebSockets and send nothing. They would stay until the time limit of the handshake."""
    node = start_echo_node(handshake_timeout=600.0)
    host, port = node.address("ws").removeprefix("ws://").split(":")
    upgrade = (
        f"GET /raft/peer/ HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
        "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
    ).encode()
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
