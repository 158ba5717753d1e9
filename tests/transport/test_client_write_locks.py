"""The write locks of application processes end with their connections."""

from unittest.mock import Mock

import pytest

from raftlog.exceptions import FrameRefused
from raftlog.transport.client_messages import Request
from raftlog.transport.client_write_locks import ClientWriteLocks
from raftlog.transport.service import MAX_REQUESTS, ClientService, Inbound
from tests.transport.conftest import identity

KEY_OF_MINE, SECOND_KEY = b"k" * 24, b"l" * 24


class FakeServer:
    def __init__(self):
        self.calls = []

    def ask_write_lock(self, key, is_schema_lock, timeout, done):
        self.calls.append(("take", key, is_schema_lock, timeout))
        done(True)

    def renew_write_lock(self, key, *, is_schema_lock):
        self.calls.append(("renew", key, is_schema_lock))

    def release_write_lock(self, key):
        self.calls.append(("release", key))


def test_the_write_locks_of_an_app_process_end_with_its_connection():
    server, answers = FakeServer(), []
    clients = ClientWriteLocks(server)
    one, two = KEY_OF_MINE, SECOND_KEY
    clients.take("one", {"key": one, "schema_lock": True, "timeout": 2.0}, answers.append)
    clients.take("two", {"key": two, "schema_lock": False, "timeout": 2.0}, answers.append)
    clients.renew("one", {"key": one, "schema_lock": True}, answers.append)
    assert answers == [True, True, None]
    clients.gone("one")
    clients.gone("three")
    assert server.calls[-2:] == [("renew", one, True), ("release", one)]


@pytest.mark.parametrize("wrong", [{"key": 1 << 40}, {"key": b"short"}, {"timeout": float("nan")}, {"timeout": -1}])
def test_a_request_that_makes_no_sense_is_refused(wrong):
    server = FakeServer()
    with pytest.raises(ValueError, match=r"24 bytes|limit is"):
        ClientWriteLocks(server).take("one", {"key": KEY_OF_MINE, "schema_lock": False, "timeout": 1.0} | wrong, print)
    assert server.calls == []


def test_a_client_at_its_limit_of_requests_can_renew_and_release_a_write_lock():
    """A client does not repeat these two. So the lock would end too early, or hold the whole cluster up."""
    server, answers = FakeServer(), []
    deferred = ClientWriteLocks(server).deferred() | {"never": lambda client, arguments, done: None}
    service = ClientService(Inbound(Mock(), identity("b"), deferred_requests=deferred), "client", Mock(), Mock())
    service.put = answers.append
    names = ["never"] * MAX_REQUESTS + ["take_write_lock", "renew_write_lock", "release_write_lock"]
    arguments = {"key": KEY_OF_MINE, "schema_lock": False, "timeout": 1.0}
    requests = [Request(number, name, arguments) for number, name in enumerate(names)]
    service.serve(requests)
    assert server.calls == [("renew", KEY_OF_MINE, False), ("release", KEY_OF_MINE)]
    assert [answer.error for answer in answers] == ["Overloaded", "", ""]
    with pytest.raises(FrameRefused, match="requests are pending"):  # their unread answers are limited all the same
        service.serve(requests[-1:] * MAX_REQUESTS)
