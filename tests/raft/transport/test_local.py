"""A local connection never makes the thread that produces a reply wait for the client."""

import socket
import threading
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from raftlog.exceptions.transport import TransportError
from raftlog.raft.server.deferred import run
from raftlog.raft.transport.client_messages import CLIENT_CODEC, Request, RequestAnswer
from raftlog.raft.transport.close_codes import INTERNAL_ERROR
from raftlog.raft.transport.handshake import CLIENT, ClientHandshake
from raftlog.raft.transport.local import LocalConnection
from raftlog.raft.transport.message_socket import MessageSocket
from raftlog.raft.transport.service import Inbound
from raftlog.raft.transport.streams import block_by_slices
from raftlog.utils import clock
from tests.raft.transport.conftest import WAIT, identity
from tests.raft.transport.echo_node import EchoService

LARGE = bytes(30_000)


class Pair:
    """A node's end of a local connection, and an authenticated client that only reads when asked to."""

    def __init__(self) -> None:
        ours, theirs = socket.socketpair()
        block_by_slices(theirs)
        self.gone = threading.Event()
        service: Any = EchoService()
        self.inbound = Inbound(service, identity("b"), max_waiting_proposals=100, client_gone=lambda _: self.gone.set())
        connection = LocalConnection(self.inbound, ours)
        self.put = connection.service.put
        opening = threading.Thread(target=connection.open, args=(-1,))
        opening.start()
        self.client: MessageSocket[Any] = MessageSocket(theirs, WAIT)
        handshake = ClientHandshake(identity(), CLIENT, CLIENT_CODEC, is_local=True)
        self.client._send_frames(handshake.hello())
        self.client.authenticate(handshake, clock.monotonic() + WAIT, "")
        opening.join(WAIT)

    def receive_to_the_end(self) -> None:
        while True:
            self.client.receive()


@pytest.fixture
def pair() -> Iterator[Pair]:
    pair = Pair()
    yield pair
    pair.client.release()
    assert pair.gone.wait(WAIT)
    pair.inbound.close()


def test_the_replies_of_one_batch_share_a_frame(pair: Pair) -> None:
    answers = [RequestAnswer(number, b"") for number in range(5)]
    run([(pair.put, answer) for answer in answers])
    (frame,) = pair.client._read()
    assert pair.client._session.reader.messages(frame) == answers


def test_replies_that_do_not_fit_the_socket_follow_in_order(pair: Pair) -> None:
    for number in range(200):
        pair.put(RequestAnswer(number, LARGE))
    received: list[int] = []
    while len(received) < 200:
        received += [answer.request_id for answer in pair.client.receive()]
    assert received == list(range(200))


def test_the_connection_ends_if_no_thread_can_send_the_rest(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    pair.inbound.report(lambda _: None, None)  # starts the thread that reports the end
    monkeypatch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
    pair.put(RequestAnswer(1, LARGE * 100))
    with pytest.raises(TransportError):
        pair.receive_to_the_end()


def test_a_client_that_never_reads_is_refused(pair: Pair) -> None:
    for number in range(1000):
        pair.put(RequestAnswer(number, LARGE))
    assert pair.inbound.refusals.as_data()["connections"] == {"overloaded": 1}
    assert pair.gone.wait(WAIT)


def test_a_forged_frame_is_refused(pair: Pair) -> None:
    pair.client._session.writer.sequence += 1
    pair.client.send([Request(1, "status", {})])
    with pytest.raises(TransportError, match="sequence is 2 instead of 1"):
        pair.receive_to_the_end()


def test_a_reply_that_cannot_be_encoded_ends_the_connection_but_not_the_thread(pair: Pair) -> None:
    """The client must not wait for a lost reply, and the state machine thread that sent it must not die."""
    pair.put(object())
    with pytest.raises(TransportError, match=f"close code {INTERNAL_ERROR}"):
        pair.receive_to_the_end()
