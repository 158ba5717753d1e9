"""A WebSocket on which nothing arrives is replaced, and no other is (rule: silent connections)."""

import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st
from websockets.frames import Frame, Opcode
from websockets.server import ServerProtocol

from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.exceptions.transport import TransportError
from raftlog.raft.transport.client import NodeClient
from raftlog.raft.transport.framing import PING_AFTER, SILENCE_TIMEOUT, LengthPrefix
from raftlog.raft.transport.streams import SLICE
from raftlog.raft.transport.websocket import PING_BYTES, WebSocketClient
from tests.raft.transport.conftest import SECRET, Answers, EchoNode, channel_to, vote
from tests.raft.transport.echo_requests import Echo, GetEchoStatus, Stall
from tests.raft.transport.faulty_relay import REQUESTS, RESPONSES, FaultyRelay
from tests.raft.transport.messages import append
from tests.raft.transport.websocket_pair import connected, frame
from tests.waiting import wait_until

LONG = 120.0  # seconds; no test waits for so long if the rule holds
PING = Frame(Opcode.PING, b"")

type Relay = Callable[..., FaultyRelay]

# The rule, without I/O


def wait(client: WebSocketClient, seconds: float) -> None:
    for _ in range(round(seconds / SLICE)):
        client.note_silence(SLICE)


def sent_to(server: ServerProtocol, data: bytes) -> list[Frame]:
    server.receive_data(data)
    return [event for event in server.events_received() if isinstance(event, Frame)]


def test_a_silent_websocket_is_pinged_once_and_then_ends() -> None:
    client, server = connected()
    wait(client, PING_AFTER - SLICE)
    assert not client.has_output
    wait(client, SILENCE_TIMEOUT - PING_AFTER)
    assert (client.has_output, client.error) == (True, None)
    assert sent_to(server, client.encode()) == [PING]
    wait(client, SLICE)
    assert "nothing has arrived for 6 s" in str(client.error)


@pytest.mark.parametrize(
    ("data", "is_answer"),
    [
        (frame(Opcode.PONG), True),
        (frame(Opcode.BINARY, b"a"), True),
        (frame(Opcode.BINARY, bytes(1000))[:100], True),
        (frame(Opcode.PING) + frame(Opcode.PONG), True),
        (frame(Opcode.PING), False),
    ],
    ids=["pong", "message", "part of a message", "ping and pong", "ping"],
)
def test_anything_but_a_ping_ends_the_silence(data: bytes, is_answer: bool) -> None:
    client, _ = connected()
    wait(client, SILENCE_TIMEOUT - SLICE)
    client.decode(data)
    wait(client, SLICE)
    assert (client.error is None) == is_answer


def test_a_unix_socket_may_be_silent_for_ever() -> None:
    framing = LengthPrefix()
    framing.note_silence(LONG)
    assert (framing.has_output, framing.error) == (False, None)


@given(st.lists(st.integers(0, 3 * PING_BYTES) | st.just(PING_BYTES), max_size=6))
def test_frames_arrive_whole_with_a_ping_after_every_so_many_bytes(sizes: list[int]) -> None:
    client, server = connected()
    frames = [(b"0123456" * size)[:size] for size in sizes]
    messages: list[bytes] = []
    since_ping = 0
    for each in sent_to(server, b"".join(map(client.encode, frames))):
        if each == PING:
            assert since_ping == PING_BYTES
            since_ping = 0
            continue
        if each.opcode is Opcode.BINARY:
            messages.append(b"")
        messages[-1] += each.data
        since_ping += len(each.data)
        assert since_ping <= PING_BYTES
    assert messages == frames


# With Daphne, behind a relay


@pytest.fixture
def relay_to() -> Iterator[Relay]:
    with ExitStack() as stack:
        yield lambda node, **options: stack.enter_context(closing(FaultyRelay(node.port, **options)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scheme", "directions"),
    [("ws", [REQUESTS]), ("ws", [RESPONSES]), ("wss", [REQUESTS, RESPONSES])],
    ids=["requests", "responses", "both with TLS"],
)
def test_a_peers_silent_connection_is_replaced(
    start_echo_node: Callable[..., EchoNode],
    certificates: dict[str, str],
    relay_to: Relay,
    scheme: str,
    directions: list[str],
) -> None:
    tls = {"tls": [certificates["server_certificate"], certificates["server_key"]]} if scheme == "wss" else {}
    relay, answers = relay_to(start_echo_node(**tls)), Answers()
    context = ssl.create_default_context(cafile=certificates["ca_certificate"])
    with closing(channel_to(relay.address(scheme), answers, client_tls=lambda: context)) as channel:
        channel.connect()
        relay.silence(*directions)
        answers.wait(lambda: bool(answers.closed))
        assert "nothing has arrived" in answers.closed[0]
        assert channel.is_silent
        channel.connect()
        assert not channel.is_silent
        channel.send([vote(1)])
        answers.wait(lambda: bool(answers.messages))


@pytest.mark.slow
def test_sending_does_not_keep_a_silent_connection_alive(echo_node: EchoNode, relay_to: Relay) -> None:
    relay, answers = relay_to(echo_node), Answers()
    with closing(channel_to(relay.address(), answers, silence_timeout=2.0)) as channel:
        channel.connect()
        relay.silence(REQUESTS)

        def has_ended() -> bool:
            with suppress(OSError, TransportError):
                channel.send([append(100_000)])
            return bool(answers.closed)

        wait_until(has_ended, "the end of the connection", timeout=30)


@pytest.mark.slow
def test_a_request_does_not_wait_for_its_timeout_on_a_silent_connection(echo_node: EchoNode, relay_to: Relay) -> None:
    """Snapshots are pulled with such requests."""
    relay = relay_to(echo_node)
    with closing(NodeClient(relay.address(), [SECRET], "c")) as client:
        client.connect()
        relay.silence(REQUESTS, RESPONSES)
        with pytest.raises(NodeUnavailable, match="connection to the node was lost"):
            client.send(Echo([1]), timeout=30)
        assert client.send(Echo([2]), LONG, waits=True) == [2]


@pytest.mark.slow
def test_a_node_whose_disk_has_stalled_keeps_its_connections(echo_node: EchoNode, relay_to: Relay) -> None:
    relay = relay_to(echo_node)
    with closing(NodeClient(relay.address(), [SECRET], "c")) as client:
        client.send(Stall(SILENCE_TIMEOUT + 2), LONG)
    assert relay.connections == 1


@pytest.mark.slow
def test_a_slow_link_with_a_large_frame_ends_no_connection(echo_node: EchoNode, relay_to: Relay) -> None:
    """A single frame takes longer than the timeout, first as a request and then as its response."""
    values: list[int | None] = [None] * 240_000  # a byte each
    relay = relay_to(echo_node, bytes_per_second=len(values) / (SILENCE_TIMEOUT + 2))
    with closing(NodeClient(relay.address(), [SECRET], "c")) as client:
        assert client.send(Echo(values), LONG) == values
    assert relay.connections == 1


@pytest.mark.long("integration")
@pytest.mark.timeout(300)
def test_a_slow_link_whose_buffers_are_full_ends_no_connection(echo_node: EchoNode, relay_to: Relay) -> None:
    relay, answers = relay_to(echo_node, bytes_per_second=10_000), Answers()
    with closing(channel_to(relay.address(), answers)) as channel:
        channel.connect()
        chunks = iter(range(1, 1000))
        rest = channel.start_sending([append(32 << 20)], lambda: [vote(next(chunks))])
        assert rest is not None
        with ThreadPoolExecutor() as pool:
            pool.submit(rest)
            wait_until(lambda: answers.messages or answers.closed, "the answer that follows the first chunk")
            ended = list(answers.closed)
            channel.close()
    assert not ended


@pytest.mark.long("integration")
@pytest.mark.timeout(300)
def test_the_accepting_side_drops_a_silent_connection(
    start_echo_node: Callable[..., EchoNode], relay_to: Relay
) -> None:
    node = start_echo_node()
    relay = relay_to(node)
    with (
        closing(channel_to(relay.address(), Answers())) as channel,
        closing(NodeClient(node.address(), [SECRET], "c")) as client,
    ):
        channel.connect()
        relay.silence(REQUESTS, RESPONSES)
        wait_until(lambda: client.send(GetEchoStatus(), LONG)["disconnected"] == ["a"], "the drop", timeout=70)
