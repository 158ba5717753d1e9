"""An outgoing connection tries each address of its host."""

import socket

import pytest

from raftlog.raft.transport.connection import Connection
from raftlog.raft.transport.frames import PEER_CODEC
from raftlog.raft.transport.handshake import PEER, ClientHandshake
from tests.raft.transport.conftest import identity


def test_a_silent_address_leaves_time_for_the_others(monkeypatch):
    """Each address gets its share of the time that is left. Here none passes, so the shares grow."""
    limits = []

    class Silent(socket.socket):
        def connect(self, address):
            limits.append(self.gettimeout())
            raise TimeoutError

    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (f"192.0.2.{number}", 80)) for number in (1, 2, 3)]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *arguments, **options: found)
    monkeypatch.setattr(socket, "socket", Silent)
    connection = Connection("ws://b.example", ClientHandshake(identity("a"), PEER, PEER_CODEC), lambda: None)
    with pytest.raises(TimeoutError):
        connection.open(6000.0)
    assert limits == pytest.approx([2000.0, 3000.0, 6000.0], rel=0.05)
