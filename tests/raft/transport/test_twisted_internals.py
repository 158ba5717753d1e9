"""What raftlog replaces on Twisted's sockets has the effect that raftlog assumes. No reactor gets installed."""

import socket
from contextlib import closing

import pytest
from twisted.internet import protocol, selectreactor

from raftlog.raft.transport import twisted_internals as internals

TIMEOUT = 10  # seconds


class Recorder(protocol.Protocol):
    def __init__(self):
        self.reads = []

    def dataReceived(self, data):
        self.reads.append(data)


@pytest.fixture
def reactor():
    reactor = selectreactor.SelectReactor()
    yield reactor
    reactor.disconnectAll()
    reactor.waker.connectionLost(None)


@pytest.fixture
def connected(reactor):
    """A client's socket, and the protocol on Twisted's side."""
    recorder = Recorder()
    port = reactor.listenTCP(0, protocol.Factory.forProtocol(lambda: recorder), interface="127.0.0.1")
    with socket.create_connection(("127.0.0.1", port.getHost().port), TIMEOUT) as client:
        reactor.iterate(TIMEOUT)
        yield client, recorder


def test_the_function_accepts_instead_of_twisted(reactor):
    port, accepted = reactor.listenTCP(0, protocol.Factory(), interface="127.0.0.1"), []
    listening = internals.take_over_accepting(port, lambda: accepted.append(listening.accept()[0]))
    with socket.create_connection(listening.getsockname(), TIMEOUT) as client:
        reactor.iterate(TIMEOUT)
        with closing(accepted[0]) as server:
            assert server.getpeername() == client.getsockname()


def test_reads_are_limited_until_the_limit_is_lifted(reactor, connected):
    client, recorder = connected
    answers = [False, True]
    internals.limit_reads(recorder.transport, lambda: answers.pop(0), 2)
    client.sendall(b"abcdef")
    reactor.iterate(TIMEOUT)
    assert recorder.reads == []
    reactor.iterate(TIMEOUT)
    internals.lift_read_limit(recorder.transport)
    reactor.iterate(TIMEOUT)
    assert recorder.reads == [b"ab", b"cdef"]


def test_data_is_written_without_the_reactor(connected):
    client, recorder = connected
    internals.write_at_once(recorder.transport, b"at once")
    assert client.recv(100) == b"at once"


def test_a_write_at_once_does_not_overtake_buffered_data(reactor, connected):
    client, recorder = connected
    recorder.transport.write(b"first, ")
    internals.write_at_once(recorder.transport, b"second")
    reactor.iterate(TIMEOUT)
    assert client.recv(100) == b"first, second"
