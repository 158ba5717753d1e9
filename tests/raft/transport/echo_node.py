"""A node process for tests: Daphne and the raft consumers over a service that echoes.

It answers a RequestVote with a RequestVoteResponse that carries the same numbers, and an AppendEntries with the size of
its payloads. It applies a proposal at once, and returns its body as the result.
"""

import contextlib
import threading
from collections.abc import Callable
from multiprocessing.connection import Connection
from typing import Any

from raftlog.exceptions.proposals import NoLeader
from raftlog.exceptions.transport import TransportError
from raftlog.raft.consensus.entries import KEY
from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse, RequestVote, RequestVoteResponse
from raftlog.raft.server.deferred import run
from raftlog.raft.server.node_request import Handler, Reply, handlers_of
from raftlog.raft.server.ports import APPLIED, Outcome, PeerMessage, Proposal, not_proposed
from raftlog.raft.transport.certificates import TlsFiles
from raftlog.raft.transport.client_requests import ConfirmedIndex, GetReadIndex
from raftlog.raft.transport.consumers import raft_application
from raftlog.raft.transport.descriptors import raise_descriptor_limit
from raftlog.raft.transport.handshake import Identity
from raftlog.raft.transport.local import LocalServer
from raftlog.raft.transport.project_loop import ProjectLoop
from raftlog.raft.transport.service import Inbound
from raftlog.utils import clock
from tests.raft.transport.echo_requests import Echo, EchoTimeout, Fail, GetEchoStatus, GetRefusals, ReleaseHeld, Stall


class EchoService:
    """In place of a RaftServer. `last_log_index` of a RequestVote asks for an error: 666 a refusal, 5 a broken disk."""

    def __init__(self, refuses: bool = False) -> None:
        # Whether the node refuses every proposal, like a node without a leader.
        self.refuses = refuses
        self.state = self
        self.stopping = False
        # The messages that were counted on arrival, possibly before they were handled.
        self.counted: list[PeerMessage] = []
        self.connected: list[str] = []
        self.disconnected: list[str] = []
        self.arrivals: list[str] = []
        # Proposals whose body starts with b"later" wait until a request "release".
        self.held: list[tuple[list[bytes], Callable[[list[Outcome]], None]]] = []
        # The bodies of all received proposals, in order.
        self.proposed: list[str] = []
        # The names of the connections' threads.
        self.started: list[str] = []
        # The errors that ended such threads.
        self.died: list[str] = []

    def share_lease(self) -> int:
        return -1

    def submit(self, message: PeerMessage, arrived_at: float, reply: Callable[[PeerMessage], None]) -> bool:
        if type(message) is RequestVote:
            if message.last_log_index == 666:
                return False
            if message.last_log_index == 5:
                raise OSError(5, "the disk has failed")
            reply(
                RequestVoteResponse(
                    message.term, message.recipient, message.sender, True, message.pre_vote, "", False, "x"
                )
            )
            self.arrivals.append(f"rv{message.term}")
        elif type(message) is AppendEntries:
            size = message.entries.payload_bytes
            reply(
                AppendEntriesResponse(
                    message.term, message.recipient, message.sender, True, size, 0, 0, message.round, "", 0, 0
                )
            )
            self.arrivals.append(f"ae{size}")
        return True

    def serve(self, peer: str, messages: Any, arrived_at: float, reply: Callable[[PeerMessage], None]) -> bool:
        taken: list[bool] = []
        run([(lambda message: taken.append(self.submit(message, arrived_at, reply)), message) for message in messages])
        return all(taken)

    def arrived(self, message: PeerMessage, at: float) -> None:
        self.counted.append(message)

    def start_thread(self, name: str, main: Any, wake: Any) -> None:
        self.started.append(name)

        def run_main() -> None:
            try:
                main(lambda doing: None)
            except OSError as error:  # a real node would end
                self.died.append(str(error))

        threading.Thread(target=run_main, name=name, daemon=True).start()

    def peer_connected(self, peer_id: str) -> None:
        self.connected.append(peer_id)

    def peer_disconnected(self, peer_id: str) -> None:
        self.disconnected.append(peer_id)

    def propose(self, payloads: list[bytes], timeout: float, done: Callable[[list[Outcome]], None]) -> None:
        self.proposed += [payload[33:53].decode() for payload in payloads]
        if self.refuses:
            done([not_proposed(payload[KEY], NoLeader, "none") for payload in payloads])
        elif payloads[0][33:].startswith(b"later"):
            self.held.append((payloads, done))
        elif payloads[0][33:].startswith(b"never"):
            pass
        else:
            threading.Thread(target=self._apply, args=(payloads, done)).start() if len(payloads) > 1 else self._apply(
                payloads, done
            )

    def propose_here(self, proposals: list[Proposal], resent: object = ()) -> None:
        for proposal in proposals:
            self.propose(*proposal)

    def _apply(self, payloads: list[bytes], done: Callable[[list[Outcome]], None]) -> None:
        done([Outcome(payload[KEY], APPLIED, 1, payload[33:]) for payload in payloads])

    @ReleaseHeld.handler
    def release(self, request: ReleaseHeld) -> int:
        held, self.held = self.held, []
        for payloads, done in held:
            self._apply(payloads, done)
        return len(held)

    @GetEchoStatus.handler
    def status(self, request: GetEchoStatus) -> dict[str, Any]:
        return {
            "connected": self.connected,
            "disconnected": self.disconnected,
            "arrivals": self.arrivals,
            "proposed": self.proposed,
            "started": self.started,
            "died": self.died,
        }

    @Fail.handler
    def fail(self, request: Fail) -> None:
        divmod(1, 0)

    @Echo.deferred_handler
    def echo(self, client: object, request: Echo, reply: Reply[list[int | None]]) -> None:
        reply(request.values)

    @Stall.deferred_handler
    def stall(self, client: object, request: Stall, reply: Reply[None]) -> None:
        clock.sleep(request.seconds)
        reply(None)

    @EchoTimeout.handler
    def echo_timeout(self, request: EchoTimeout) -> float:
        return request.timeout

    @GetReadIndex.deferred_handler
    def read_index(self, client: object, request: GetReadIndex, reply: Reply[ConfirmedIndex]) -> None:
        reply(ConfirmedIndex(7, ""))


async def not_found(scope: dict[str, Any], receive: Any, send: Any) -> None:
    if scope["type"] == "http":
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"fallback"})
    else:
        await receive()
        await send({"type": "websocket.accept"})
        await send({"type": "websocket.send", "text": "fallback"})


def main(given: dict[str, Any], parent: Connection) -> None:
    """Send the port to `parent`, or the error that keeps the node from listening. Ends when `parent` is closed."""
    raise_descriptor_limit()  # as `raft run` does
    try:
        serve(given, parent)
    except TransportError as error:
        parent.send(error)


def serve(given: dict[str, Any], parent: Connection) -> None:
    from raftlog.raft.transport.daphne import DaphneServer  # installs the reactor

    service = EchoService(given.get("refuses", False))
    identity = Identity(
        given.get("node_id", "b"),
        given.get("cluster", "c"),
        [key.encode() for key in given.get("secret_keys", ["secret key of tests"])],
        cluster_id=lambda: given.get("cluster_id", ""),
        incarnation="incarnation-b",
        vendor="sqlite",
    )
    inbound = Inbound(
        service,  # type: ignore[arg-type]  # it does what the tests need of a RaftServer
        identity,
        allow_peer=lambda node_id: node_id != "nonmember",
        handlers=handlers_of(service) | Handler(GetRefusals, lambda request: inbound.refusals.as_data()).by_name(),
        handshake_timeout=given.get("handshake_timeout", 5.0),
        max_waiting_proposals=given.get("max_waiting_proposals", 1000),
    )
    application = raft_application(inbound, ProjectLoop(not_found))
    local = LocalServer(inbound, given.get("unix_socket", ""))
    if "unix_socket" in given:
        local.listen()
        local.start()

    server = DaphneServer(
        application,
        "127.0.0.1",
        given.get("port", 0),
        tls=TlsFiles(*given["tls"]) if "tls" in given else None,
        on_listening=lambda addresses: parent.send(addresses[0][1]),
    )

    def stop_with_parent() -> None:
        with contextlib.suppress(EOFError):
            parent.recv()
        server.stop()

    threading.Thread(target=stop_with_parent, daemon=True).start()
    server.run()
    local.close()
    inbound.close()
