"""Only a connection that no process has accepted suggests that a node is gone."""

import socket
import ssl
import threading
from contextlib import closing

import pytest

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.raft.transport.client import NodeClient
from raftlog.raft.transport.connection_failures import failure_of


@pytest.fixture
def server():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield bound


def outcome_of_connecting(server, scheme="ws", client_tls=ssl.create_default_context, timeout=30.0):
    address = f"{scheme}://127.0.0.1:{server.getsockname()[1]}"
    client = NodeClient(address, [bytes(32)], "shop", client_tls=client_tls, connect_timeout=timeout)
    with closing(client), pytest.raises(NodeUnavailable) as raised:
        client.connect()
    failure = failure_of(raised.value)
    return failure.cause, failure.may_be_gone


def test_nothing_listens(server):
    assert outcome_of_connecting(server) == ("refused", True)


@pytest.mark.parametrize("scheme", ["ws", "wss"])
def test_a_process_listens_but_is_silent(server, scheme):
    server.listen()
    assert outcome_of_connecting(server, scheme, timeout=0.2) == ("hangs", False)


def test_a_process_closes_the_connection(server):
    server.listen()
    threading.Thread(target=lambda: server.accept()[0].close(), daemon=True).start()
    assert outcome_of_connecting(server) == ("unknown", False)


def test_an_unreadable_key_is_not_taken_for_a_firewall(server):
    def client_tls():
        raise PermissionError(13, "Permission denied")

    server.listen()
    assert outcome_of_connecting(server, "wss", client_tls) == ("wrong_certificate", False)
