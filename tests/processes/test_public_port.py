"""What an anonymous client of a node can hold is limited, and ordinary requests still work (rule: public port)."""

import hashlib
import os
import socket
from contextlib import ExitStack, closing, suppress

import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from raftlog.exceptions import RaftlogError
from raftlog.operations.status.requests import GetStatus
from raftlog.raft.transport.client import NodeClient
from tests.hosts import TIMEOUT, HostCluster
from tests.processes.http_requests import MIB, open_http, peak_bytes, request
from tests.waiting import wait_until

pytestmark = pytest.mark.processes

MAX_SITE_BODY_BYTES = 48 * MIB
DESCRIPTORS, CONNECTIONS = 336, 16  # the limit on open files, and the connections of each kind that it allows


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with HostCluster(
        1,
        tmp_path_factory.mktemp("public"),
        settings_module="tests.processes.public_site",
        options={"MAX_SITE_BODY_BYTES": MAX_SITE_BODY_BYTES},
        environment={"TEST_DESCRIPTORS": str(DESCRIPTORS)},
    ) as cluster:
        cluster.begin()
        wait_until(lambda: request(cluster["a"], "GET", "/") == (200, b"a page"))
        yield cluster["a"]
        assert "Traceback" not in cluster["a"].output(10_000)


def is_closed(sock):
    sock.setblocking(False)
    try:
        return not sock.recv(1)
    except BlockingIOError:
        return False
    except ConnectionError:
        return True


def member_can_connect(node):
    with closing(NodeClient(node.address, node.settings.secret_keys, node.settings.cluster)) as client:
        return client.send(GetStatus(), timeout=TIMEOUT).node_id == node.node_id


@pytest.mark.parametrize("content_type", ["application/octet-stream", "application/x-www-form-urlencoded"])
def test_a_large_body_arrives_whole_without_growing_the_node(node, content_type):
    body, before = os.urandom(MIB // 2).hex().encode() * 32, peak_bytes(node)
    answer = request(node, "POST", "/digest/", body, {"Content-Type": content_type})
    assert answer == (200, hashlib.sha256(body).hexdigest().encode())
    assert peak_bytes(node) - before < len(body) / 2


def test_bodies_of_any_size_arrive_on_one_connection(node):
    with open_http(node) as client:
        for size in (0, 1, 16_384, 65_536, 65_537, 0):
            body = os.urandom(size)
            for sent in (body, iter([body[:1], body[1:]])):  # with a length, and in chunks
                client.request("POST", "/digest/", sent)
                assert client.getresponse().read() == hashlib.sha256(body).hexdigest().encode()


def test_a_body_above_the_limit_is_refused(node):
    assert request(node, "POST", "/digest/", headers={"Content-Length": str(MAX_SITE_BODY_BYTES + 1)})[0] == 413
    with pytest.raises(ConnectionError):  # its size is not announced
        request(node, "POST", "/digest/", (bytes(MIB) for _ in range(MAX_SITE_BODY_BYTES // MIB + 1)))


@pytest.mark.parametrize("sent", [b"", b"GET / HTTP/1.1\r\n"], ids=["silent", "unfinished"])
def test_idle_connections_displace_each_other_and_no_member_or_other_address(node, sent):
    with ExitStack() as stack:

        def open_idle(source):
            sock = stack.enter_context(socket.create_connection(node.settings.bind, source_address=(source, 0)))
            with suppress(ConnectionError):
                sock.sendall(sent)
            return sock

        other = open_idle("127.0.0.2")
        idle = [open_idle("127.0.0.1") for _ in range(DESCRIPTORS)]
        wait_until(lambda: sum(not is_closed(each) for each in idle) < CONNECTIONS)
        assert (is_closed(idle[0]), is_closed(other)) == (True, False)
        assert member_can_connect(node)
        assert request(node, "GET", "/") == (200, b"a page")


def test_a_full_site_answers_503_but_admits_members_and_probes(node):
    with ExitStack() as stack:

        def open_stream():
            client = stack.enter_context(open_http(node))
            client.request("GET", "/events/")
            return stack.enter_context(client.getresponse()).status

        statuses = [open_stream() for _ in range(CONNECTIONS + 1)]
        assert (statuses[0], statuses[-1]) == (200, 503)
        assert request(node, "GET", "/raft/healthz")[0] == 200
        assert member_can_connect(node)
    wait_until(lambda: request(node, "GET", "/")[0] == 200)


def test_a_response_is_produced_only_as_fast_as_it_is_read(node):
    counts = [None]

    def has_stopped():
        counts.append(int(request(node, "GET", "/downloaded/")[1]))
        return counts[-1] and counts[-5:] == [counts[-1]] * 5

    with open_http(node) as client:
        client.request("GET", "/download/")
        with client.getresponse() as response:
            wait_until(has_stopped)
            assert counts[-1] < 512  # of 4096 chunks; the sockets hold some
            assert len(response.read(65_536 * (counts[-1] + 10))) == 65_536 * (counts[-1] + 10)


def test_a_websocket_is_closed_if_it_sends_more_than_is_handled(node):
    message = bytes(MIB // 2)
    with connect(f"{node.address}/echo/", compression=None, open_timeout=TIMEOUT) as echo:
        with connect(f"{node.address}/slow/", compression=None, open_timeout=TIMEOUT) as slow:
            sent = 0
            with suppress(ConnectionClosed):
                while sent < 100:
                    slow.send(message)
                    sent += 1
            assert sent < 100
        for _ in range(20):  # also more than the limit in total
            echo.send(message)
            assert echo.recv(TIMEOUT) == message


@pytest.mark.long("scenarios")
def test_draining_ends_an_event_stream_and_names_the_response_that_it_still_waits_for(node):
    drain = ("raft", "drain", "--force", "--grace=0", "--stream-grace=0")
    with open_http(node) as listener, open_http(node) as exporter:
        listener.request("GET", "/events/")
        exporter.request("GET", "/export/")
        with listener.getresponse() as events, exporter.getresponse():
            with pytest.raises(RaftlogError, match=r"still running: GET /export/ in .*open for") as raised:
                node.manage(*drain, "--timeout=3")
            assert "load balancer" not in str(raised.value)
            assert events.read() == b"data: hello\n\n"
    assert "is drained" in node.manage(*drain)
    node.manage(*drain, "--undo")
