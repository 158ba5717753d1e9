"""autobahn keeps an unfinished message in the buffers that raftlog reads and clears."""

import io

import pytest
from autobahn.twisted.websocket import WebSocketServerFactory, WebSocketServerProtocol
from twisted.internet.protocol import FileWrapper
from twisted.internet.task import Clock

from raftlog.raft.transport import autobahn_internals as internals

HANDSHAKE = (
    b"GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)
PAYLOAD = b"payload"


def frame(*, is_final):
    """A binary frame whose mask is zero."""
    return bytes([0x82 if is_final else 0x02, 0x80 | len(PAYLOAD)]) + bytes(4) + PAYLOAD


@pytest.fixture
def protocol():
    factory = WebSocketServerFactory(reactor=Clock())
    factory.protocol = WebSocketServerProtocol
    factory.setProtocolOptions(openHandshakeTimeout=0)  # that timer would install the reactor
    protocol = factory.buildProtocol(None)
    # Not StringTransport, whose module imports Trial. pytest 9.2 then reads Twisted's metadata for every test.
    protocol.makeConnection(FileWrapper(io.BytesIO()))
    protocol.dataReceived(HANDSHAKE)
    assert protocol.state == protocol.STATE_OPEN
    return protocol


def holds_payload(protocol):
    return any(PAYLOAD[:4] in repr(value).encode() for value in vars(protocol).values() if type(value) in (bytes, list))


def test_a_whole_message_leaves_nothing_unfinished(protocol):
    assert not internals.is_inside_message(protocol)
    protocol.dataReceived(frame(is_final=True))
    assert not internals.is_inside_message(protocol)


def test_a_part_of_a_header_is_unfinished(protocol):
    protocol.dataReceived(frame(is_final=True)[:1])
    assert internals.is_inside_message(protocol)


@pytest.mark.parametrize("data", [frame(is_final=True)[:-1], frame(is_final=False)], ids=["frame", "message"])
def test_an_unfinished_message_is_noticed_and_discarded(protocol, data):
    protocol.dataReceived(data)
    assert internals.is_inside_message(protocol)
    assert holds_payload(protocol)
    internals.discard_input(protocol)
    assert not holds_payload(protocol)
