"""PeerConsumer is an ordinary Channels consumer, which Channels' WebsocketCommunicator can drive."""

import asyncio
import copy
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from channels.testing import HttpCommunicator, WebsocketCommunicator

from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse, RequestVote, RequestVoteResponse
from raftlog.raft.transport import consumers
from raftlog.raft.transport.close_codes import OVERLOADED
from raftlog.raft.transport.consumers import PeerConsumer, raft_application
from raftlog.raft.transport.frames import PEER_CODEC
from raftlog.raft.transport.handshake import PEER, PEER_PATH, ClientHandshake
from raftlog.raft.transport.project_loop import ProjectLoop
from raftlog.raft.transport.service import Inbound
from tests.raft.transport.conftest import WAIT, identity, vote
from tests.raft.transport.echo_node import EchoService
from tests.raft.transport.messages import append


class Peer:
    """Node a, connected to the consumer of node b."""

    def __init__(self, service: Any, project: Any) -> None:
        self.inbound = Inbound(service, identity("b"))
        self.application = raft_application(self.inbound, project)
        self.socket = WebsocketCommunicator(self.application, PEER_PATH)
        self.handshake = ClientHandshake(identity("a"), PEER, PEER_CODEC, recipient="b")

    async def send(self, message: Any) -> None:
        await self.socket.send_to(bytes_data=next(self.handshake.session.writer.frames([message])))

    async def ask(self, message: Any) -> Any:
        await self.send(message)
        (answer,) = self.handshake.session.reader.messages(await self.socket.receive_from(WAIT))
        return answer


@asynccontextmanager
async def connected(service: Any, project: Any = None) -> AsyncIterator[Peer]:
    peer = Peer(service, project)
    assert (await peer.socket.connect(WAIT))[0]
    await peer.socket.send_to(bytes_data=peer.handshake.hello())
    while peer.handshake.session is None:
        for answer in peer.handshake.receive(await peer.socket.receive_from(WAIT)):
            await peer.socket.send_to(bytes_data=answer)
    yield peer
    await peer.socket.disconnect(timeout=WAIT)
    peer.inbound.close()


def test_append_entries_and_request_vote_arrive_through_receive(monkeypatch: pytest.MonkeyPatch) -> None:
    received: list[Any] = []
    receive = PeerConsumer.receive

    async def spy(self: PeerConsumer, text_data: Any = None, bytes_data: Any = None) -> None:
        received.extend(copy.copy(self.session.reader).messages(bytes_data))
        await receive(self, text_data, bytes_data)

    async def main() -> None:
        async with connected(EchoService()) as peer:
            monkeypatch.setattr(PeerConsumer, "receive", spy)
            assert type(await peer.ask(vote(7))) is RequestVoteResponse
            assert type(await peer.ask(append(100))) is AppendEntriesResponse

    asyncio.run(main())
    assert [type(message) for message in received] == [RequestVote, AppendEntries]


def test_messages_count_while_the_service_thread_is_blocked_and_their_backlog_is_limited(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A slow disk must neither hide the leader's heartbeats nor fill the memory (rule: one disk writer)."""
    monkeypatch.setattr(consumers, "MAX_BACKLOG_BYTES", 10_000)
    service, disk = EchoService(), threading.Event()
    monkeypatch.setattr(service, "serve", lambda *arguments: disk.wait(WAIT))

    async def main() -> None:
        async with connected(service) as peer:
            for _ in range(4):
                await peer.send(append(2000))
            assert (await peer.socket.receive_output(WAIT))["code"] == OVERLOADED
            assert len(service.counted) == 3
            disk.set()

    asyncio.run(main())


@pytest.mark.parametrize("blocks", ["its event loop", "the shared thread"])
def test_a_slow_page_does_not_delay_heartbeats(blocks: str) -> None:
    """The page only finishes after a heartbeat has been answered."""
    started, answered = threading.Event(), threading.Event()

    def slow() -> bytes:
        started.set()
        return b"answered meanwhile" if answered.wait(WAIT) else b"delayed"

    async def page(scope: Any, receive: Any, send: Any) -> None:
        await receive()
        body = slow() if blocks == "its event loop" else await sync_to_async(slow)()
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": body})

    async def main() -> None:
        async with connected(EchoService(), ProjectLoop(page)) as peer:
            response = asyncio.create_task(HttpCommunicator(peer.application, "GET", "/").get_response(2 * WAIT))
            assert await asyncio.to_thread(started.wait, WAIT)
            assert (await peer.ask(append(1))).success
            answered.set()
            assert (await response)["body"] == b"answered meanwhile"

    asyncio.run(main())
