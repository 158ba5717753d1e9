"""A cluster keeps its leader, its memory and its room for members while anonymous clients flood its ports."""

import asyncio
import os
import threading
from collections import Counter
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.hosts import TIMEOUT, HostCluster
from tests.processes.http_requests import MIB, peak_bytes, request
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios")]

MAX_GROWTH = 50_000_000  # bytes
UPGRADE = (
    "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
)


def head(method, path, headers=""):
    return f"{method} {path} HTTP/1.1\r\nHost: shop\r\n{headers}\r\n".encode()


def upload(size):
    form = "Content-Type: application/x-www-form-urlencoded\r\n"
    return head("POST", "/digest/", f"{form}Content-Length: {size}\r\nConnection: close\r\n") + b"a" * size


# Kind -> (clients, what each sends, seconds for which it then stays, or None to read until the node closes).
CLIENTS = {
    "idle": (400, b"", 3),
    "unfinished request": (100, upload(90_000)[:-1], 3),
    "page": (64, head("GET", "/", "Connection: close\r\n"), None),
    "upload": (8, upload(2 * MIB), None),
    "large upload": (1, upload(60 * MIB), None),
    "unread download": (10, head("GET", "/download/"), 5),
    "stream": (100, head("GET", "/events/"), 5),
    "handshake": (80, head("GET", "/raft/peer/", UPGRADE), 3),
}


@contextmanager
def flood(address):
    """Run CLIENTS, each of which connects again when it is done. Yields how often each kind has finished."""
    finished, stopping = Counter(), threading.Event()

    async def client(kind, data, seconds):
        while True:
            with suppress(OSError):
                reader, writer = await asyncio.open_connection(*address)
                try:
                    for start in range(0, len(data), MIB):
                        writer.write(data[start : start + MIB])
                        await writer.drain()
                    await (reader.read() if seconds is None else asyncio.sleep(seconds))
                    finished[kind] += 1
                finally:
                    writer.transport.abort()
            await asyncio.sleep(0.05)

    async def main():
        tasks = [
            asyncio.create_task(client(kind, data, seconds))
            for kind, (count, data, seconds) in CLIENTS.items()
            for _ in range(count)
        ]
        await asyncio.to_thread(stopping.wait)
        for task in tasks:
            task.cancel()

    thread = threading.Thread(target=lambda: asyncio.run(main()))
    thread.start()
    try:
        yield finished
    finally:
        stopping.set()
        thread.join()


@pytest.mark.parametrize("target", ["leader", "follower"])
def test_under_a_flood_a_node_grows_by_at_most_50_mb_a_member_rejoins_and_no_election_occurs(tmp_path, target):
    # The test's clients and other tests compete with the nodes for two cores. On an idle machine, try 0.5.
    options = {"ELECTION_TIMEOUT": float(os.environ.get("FLOOD_ELECTION_TIMEOUT", "1.5"))}
    with HostCluster(3, tmp_path, settings_module="tests.processes.public_site", options=options) as cluster:
        cluster.begin()
        leader, (follower, restarted) = cluster.leader, cluster.followers
        node = leader if target == "leader" else follower
        assert request(node, "GET", "/")[0] == 200
        Path(f"/proc/{node.pid}/clear_refs").write_text("5")  # resets the peak to the current size
        before, term = peak_bytes(node), leader.status(TIMEOUT)["current_term"]

        with flood(node.settings.bind) as finished:
            wait_until(lambda: finished["idle"] >= 400 and finished["page"], "the flood has begun")
            if node is follower:
                restarted.stop(TIMEOUT)  # the leader now needs the flooded node for its majority
            else:
                restarted.kill()
            leader.shell("from django.contrib.sessions.backends.db import SessionStore; SessionStore().create()")
            restarted.start()
            wait_until(lambda: restarted.query("SELECT count(*) FROM django_session") == [(1,)], "it has caught up")
            # A fresh read needs a connection of its own to the leader's port.
            wait_until(
                lambda: restarted.status() and request(restarted, "GET", "/raft/readyz")[0] == 200, "it is ready"
            )
            assert node.node_id in restarted.manage("raft", "status")
            wait_until(lambda: finished["upload"] and finished["stream"] >= 200, "every kind of client has run")

        growth = peak_bytes(node) - before
        print(f"the {target} has grown by {growth / 1e6:.0f} MB under {dict(finished)}")
        assert growth <= MAX_GROWTH
        assert [each.status(TIMEOUT)["current_term"] for each in cluster] == [term] * 3
        assert "Traceback" not in node.output(10_000)
