"""Runs a handshake without a connection."""

from typing import Any

from raftlog.raft.transport.handshake import ClientHandshake, ServerHandshake, Session


def shake(client: ClientHandshake[Any], server: ServerHandshake[Any]) -> tuple[Session[Any], Session[Any]]:
    to_server = [client.hello()]
    while to_server:
        to_client = [answer for data in to_server for answer in server.receive(data)]
        to_server = [answer for data in to_client for answer in client.receive(data)]
    assert client.session is not None
    assert server.session is not None
    return client.session, server.session
