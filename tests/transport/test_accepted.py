"""An accepted connection has its own thread. Its answers never make other threads wait."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any
from unittest.mock import Mock

import pytest

from raftlog.exceptions import FrameRefused, HandshakeRefused, TransportError
from raftlog.runtime.deferred import run
from raftlog.transport import accepted
from raftlog.transport.accepted import AcceptedConnection, Lent
from raftlog.transport.close_codes import INTERNAL_ERROR, OVERLOADED
from raftlog.transport.framed_socket import FramedSocket
from raftlog.transport.frames import PEER_CODEC, FrameReader, FrameWriter
from raftlog.transport.handshake import PEER, RemoteHello, Session
from raftlog.transport.streams import block_by_slices
from tests.transport.conftest import WAIT, vote

KEYS = b"to the server" * 2, b"to the client" * 2


def session(reads: bytes, writes: bytes) -> Session[Any]:
    remote = RemoteHello("a", PEER, 1, "", "")
    return Session(remote, FrameReader(reads, PEER_CODEC), FrameWriter(writes, PEER_CODEC))


class Client(FramedSocket[Any]):
    """The other side of the connection, after the handshake."""

    def __init__(self, sock: socket.socket) -> None:
        super().__init__(sock, session(KEYS[1], KEYS[0]), WAIT, is_client=True)
        block_by_slices(sock)


class Pair:
    """An accepted connection and its client, joined by a pair of sockets."""

    def __init__(self, limit: int = 100) -> None:
        ours, theirs = socket.socketpair()
        self.sent: list[int] = []
        self.overflowed = threading.Event()
        self.given_back = threading.Event()
        self.client = Client(theirs)
        self.connection: AcceptedConnection[Any] = AcceptedConnection(
            Lent(ours, self.given_back.set), session(*KEYS), limit, self.on_sent, self.on_overflow
        )

    def on_sent(self, messages: Sequence[Any]) -> None:
        self.sent.append(len(messages))

    def on_overflow(self) -> None:
        self.overflowed.set()
        self.connection.refuse(OVERLOADED, "too many")


@pytest.fixture
def make_pair() -> Iterator[Callable[..., Pair]]:
    pairs: list[Pair] = []

    def make(**options: Any) -> Pair:
        pairs.append(Pair(**options))
        return pairs[-1]

    yield make
    for pair in pairs:
        pair.client.release()
        pair.connection.end()


@pytest.fixture
def pair(make_pair: Callable[..., Pair]) -> Pair:
    return make_pair()


def receive_to_the_end(connection: FramedSocket[Any]) -> None:
    while True:
        connection.receive()


def terms(messages: Sequence[Any]) -> list[int]:
    return [message.term for message in messages]


def test_an_answer_leaves_at_once(pair: Pair) -> None:
    pair.connection.put(vote(1))
    assert terms(pair.client.receive()) == [1]
    assert pair.sent == [1]


def test_the_answers_of_one_thread_leave_in_one_frame(pair: Pair) -> None:
    """One frame and one system call answer any number of callers."""
    run([(pair.connection.put, vote(term)) for term in range(5)])
    assert terms(pair.client.receive()) == [0, 1, 2, 3, 4]
    assert pair.sent == [5]


def test_a_thread_does_not_wait_for_a_client_that_does_not_read(make_pair: Callable[..., Pair]) -> None:
    """If the socket is full, a new thread sends the other messages in order."""
    pair = make_pair(limit=10_000)
    large = "x" * 30_000
    for term in range(200):
        pair.connection.put(vote(term, sender=large))
    assert sum(pair.sent) < 200
    received: list[int] = []
    while len(received) < 200:
        received += terms(pair.client.receive())
    assert received == list(range(200))


def test_a_connection_ends_if_no_thread_can_send_its_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    """The rest holds the send lock, for which end() waits."""
    pair = Pair()
    monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
    for term in range(50):
        pair.connection.put(vote(term, sender="x" * 30_000))
    assert not pair.connection._send_lock.locked()
    with pytest.raises(TransportError):
        receive_to_the_end(pair.client)
    pair.client.release()
    pair.connection.end()
    assert pair.given_back.is_set()


def test_a_client_that_never_reads_is_refused(make_pair: Callable[..., Pair]) -> None:
    """The number of waiting messages is limited. If the client reads after all, it learns why it was refused."""
    pair = make_pair(limit=10)
    for term in range(200):
        pair.connection.put(vote(term, sender="x" * 30_000))
    assert pair.overflowed.is_set()
    assert pair.connection._refusal is not None
    with pytest.raises(HandshakeRefused, match="too many") as refused:
        receive_to_the_end(pair.client)
    assert refused.value.code == OVERLOADED


def test_read_ahead_returns_unread_messages_and_receive_returns_them_again(pair: Pair) -> None:
    """The election timer reads ahead while the connection's thread waits for the disk (rule: one disk writer)."""
    assert list(pair.connection.read_ahead()) == []
    pair.client.send([vote(1)])
    pair.client.send([vote(2)])
    assert terms(pair.connection.read_ahead()) == [1, 2]
    pair.client.send([vote(3)])
    assert terms(pair.connection.receive()) == [1, 2]
    assert terms(pair.connection.receive()) == [3]


def test_a_bad_frame_that_read_ahead_has_found_is_refused_by_receive(pair: Pair) -> None:
    pair.client._send_binary(b"x" * 60)
    assert list(pair.connection.read_ahead()) == []
    with pytest.raises(FrameRefused, match="tag of a frame of 60 bytes is wrong"):
        pair.connection.receive()


def test_read_ahead_finds_nothing_in_a_closed_socket(pair: Pair) -> None:
    """A dying leader closes its connection. The election timer must survive a look at the closed socket."""
    assert pair.connection._socket is not None
    pair.connection._socket.close()
    assert list(pair.connection.read_ahead()) == []


def test_read_ahead_finds_nothing_after_the_connection_has_ended(pair: Pair) -> None:
    """Else the election timer would count a dead leader's last heartbeat again and again."""
    pair.client.send([vote(1)])
    assert terms(pair.connection.read_ahead()) == [1]
    pair.connection.release()
    assert list(pair.connection.read_ahead()) == []


def test_read_ahead_does_not_wait_for_the_receiving_thread(pair: Pair) -> None:
    """While the connection's thread receives, no message is unread. A look returns at once."""
    found: list[int] = []
    receiver = threading.Thread(target=lambda: found.extend(terms(pair.connection.receive())))
    receiver.start()
    while not pair.connection._receive_lock.locked():
        pass
    assert list(pair.connection.read_ahead()) == []
    pair.client.send([vote(1)])
    receiver.join(WAIT)
    assert found == [1]


def test_a_silent_client_gets_a_ping_and_then_loses_its_connection(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """A host that loses power does not close its connections. So a ping must find out."""
    monkeypatch.setattr(accepted, "PING_AFTER", 0.1)
    assert pair.connection.receive() == []
    assert pair.client._socket.recv(16, socket.MSG_PEEK) == b"\x89\x00"  # one ping
    assert pair.client.receive() == []  # the client gets the ping, and answers it
    assert pair.connection.receive() == []  # the pong
    assert pair.connection._silent_for == 0.0
    monkeypatch.setattr(accepted, "LOST_AFTER", 0.1)
    with pytest.raises(TransportError, match="nothing was heard for"):
        pair.connection.receive()


def test_a_message_that_cannot_be_encoded_ends_the_connection_and_no_thread(pair: Pair) -> None:
    """The other side must not wait for a lost answer. The state-machine thread may have sent it, and must not die."""
    pair.connection.put(object())
    assert pair.connection._refusal is not None
    with pytest.raises(TransportError, match=f"close code {INTERNAL_ERROR}"):
        receive_to_the_end(pair.client)


def test_the_socket_is_given_back_once_the_client_is_gone(pair: Pair) -> None:
    pair.client.close()
    with pytest.raises(TransportError):
        receive_to_the_end(pair.connection)
    pair.connection.end()
    assert pair.given_back.is_set()
