"""raftlog reads and writes WebSocket frames as the package websockets does, and refuses wrong ones."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from websockets.frames import Frame, Opcode
from websockets.protocol import Protocol, Side, State

from raftlog.exceptions import FrameRefused, HandshakeRefused, TransportError
from raftlog.transport.close_codes import BAD_FRAME, FRAME_TOO_LARGE
from raftlog.transport.framed_socket import MAX_WHOLE_BYTES, FramedSocket


class Raw(FramedSocket[Any]):
    """Collects the binary messages that come in. `other` is the other end of its socket."""

    def __init__(self, sock: socket.socket | None = None, other: Any = None, *, is_client: bool = False) -> None:
        super().__init__(sock, None, 1.0, is_client=is_client)
        self._may_send = sock is not None
        self.other = other
        self.found: list[bytes] = []

    def _on_handshake(self, data: bytes) -> None:
        self.found.append(data)


@pytest.fixture
def server() -> Iterator[Raw]:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        yield Raw(ours, theirs)


def frame(opcode: Opcode, data: bytes = b"", *, fin: bool = True, mask: bool = True) -> bytes:
    return Frame(opcode, data, fin).serialize(mask=mask)


@pytest.mark.parametrize("size", [0, 1, 125, 126, 65_535, 65_536])
@pytest.mark.parametrize("is_client", [False, True])
def test_websockets_and_raftlog_read_each_others_frames_wherever_they_are_cut(size: int, is_client: bool) -> None:
    data = (bytes(range(256)) * 257)[:size]
    ours, theirs = Raw(is_client=is_client), Protocol(Side.SERVER if is_client else Side.CLIENT, state=State.OPEN)
    ours._may_send = True
    theirs.receive_data(ours._framed(data))
    assert theirs.events_received() == [Frame(Opcode.BINARY, data)]
    stream = 2 * frame(Opcode.BINARY, data, mask=not is_client)
    for cut in (*range(-2, 16), *range(size, size + 32)):
        ours.found.clear()
        assert ours._split(ours._split(stream[:cut]) + stream[cut:]) == b""
        assert ours.found == [data, data]


def test_fragments_are_joined_and_a_ping_between_them_is_answered(server: Raw) -> None:
    server._split(frame(Opcode.BINARY, b"a", fin=False) + frame(Opcode.PING, b"p") + frame(Opcode.PONG))
    server._split(frame(Opcode.CONT, b"b", fin=False) + frame(Opcode.CONT, b"c") + frame(Opcode.BINARY, b"d"))
    assert server.found == [b"abc", b"d"]
    assert server.other.recv(100) == frame(Opcode.PONG, b"p", mask=False)


def test_a_pong_goes_with_the_next_frame_if_another_thread_sends(server: Raw) -> None:
    with server._send_lock:
        server._split(frame(Opcode.PING, b"p"))
    server._send_binary(b"x")
    assert server.other.recv(100) == frame(Opcode.PONG, b"p", mask=False) + frame(Opcode.BINARY, b"x", mask=False)


def test_a_close_frame_is_answered_and_no_frame_follows(server: Raw) -> None:
    with pytest.raises(HandshakeRefused, match=r"why \(close code 4401"):
        server._split(frame(Opcode.CLOSE, (4401).to_bytes(2) + b"why") + frame(Opcode.BINARY))
    assert (server.found, server.other.recv(100)) == ([], b"\x88\x02\x03\xe8")
    with pytest.raises(TransportError):
        server._send_binary(b"x")


WRONG = {
    "text": (frame(Opcode.TEXT), BAD_FRAME),
    "no mask": (frame(Opcode.BINARY, mask=False), BAD_FRAME),
    "reserved bit": (b"\xc2\x80mask", BAD_FRAME),
    "unknown opcode": (b"\x83\x80mask", BAD_FRAME),
    "ping in fragments": (b"\x09\x80mask", BAD_FRAME),
    "long ping": (b"\x89" + frame(Opcode.BINARY, bytes(126))[1:], BAD_FRAME),
    "no first fragment": (frame(Opcode.CONT), BAD_FRAME),
    "no last fragment": (frame(Opcode.BINARY, fin=False) + frame(Opcode.BINARY), BAD_FRAME),
    "head of a large frame": (frame(Opcode.BINARY, bytes(MAX_WHOLE_BYTES + 1))[:10], FRAME_TOO_LARGE),
    "large fragments": (
        frame(Opcode.BINARY, bytes(MAX_WHOLE_BYTES), fin=False) + frame(Opcode.CONT, b"x", fin=False),
        FRAME_TOO_LARGE,
    ),
}


@pytest.mark.parametrize("name", WRONG)
def test_a_wrong_frame_is_refused(name: str) -> None:
    data, code = WRONG[name]
    with pytest.raises(FrameRefused) as refused:
        Raw()._split(data)
    assert refused.value.code == code


@given(st.lists(st.tuples(st.sampled_from(b"\x00\x02\x80\x82\x88\x89\x8a"), st.binary(max_size=9))), st.binary())
def test_any_bytes_give_messages_or_end_the_connection(frames: list[tuple[int, bytes]], garbage: bytes) -> None:
    with suppress(TransportError):
        Raw(is_client=True)._split(b"".join(bytes([first, len(data)]) + data for first, data in frames) + garbage)
