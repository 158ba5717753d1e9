"""A browser does not read its changes. Its connection fills, then its queue, and the server closes the connection."""

import json
import socket
from contextlib import contextmanager

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from raftlog.contrib.feed.consumers import TOO_SLOW
from tests.hosts import HostCluster

pytestmark = pytest.mark.long("scenarios")

ENTRIES = 120  # of 900 rows, 70 KB of keys each: more than the sockets of both sides and a queue of 20 hold
WRITE = f"""
from demo_site.bank.models import Account
for n in range({ENTRIES}):
    Account.objects.bulk_create(Account(name=f"{{n}} {{i}}", balance=1, paid_in=1) for i in range(900))
"""


@pytest.fixture
def node(tmp_path):
    with HostCluster(1, tmp_path, settings_module="tests.processes.changes_settings") as cluster:
        cluster.begin()
        yield cluster["a"]


@contextmanager
def browser(node, **subscription):
    """A browser's socket, with little room for what the browser does not read."""
    room = socket.socket()
    room.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    room.settimeout(20)
    room.connect(node.settings.bind)
    with connect(f"{node.address}/changes/", sock=room, max_queue=1, ping_interval=None) as found:
        found.send(json.dumps({"subscribe": ["bank.account"]} | subscription))
        yield found


def indices(connection):
    """The indices of the messages until the server closes the connection, and how it closes it."""
    found = []
    try:
        while True:
            found.append(json.loads(connection.recv(30))["index"])
    except ConnectionClosed as closed:
        return found, closed.rcvd


def test_a_browser_that_does_not_read_is_closed_and_misses_nothing_when_it_comes_back(node):
    with browser(node) as slow:
        slow.recv(30)
        node.shell(WRITE)
        seen, why = indices(slow)
    assert (why.code, why.reason) == (TOO_SLOW, "too slow; reconnect with `since`")
    assert 0 < len(seen) < ENTRIES
    with browser(node, since=seen[-1]) as again:
        missed = [json.loads(again.recv(30)) for _ in range(1 + ENTRIES - len(seen))]
    assert [message["type"] for message in missed] == ["subscribed"] + ["change"] * (ENTRIES - len(seen))
