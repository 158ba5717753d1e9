"""Both framings return whole frames however the stream is split, and report why a connection ends."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from websockets.frames import Frame, Opcode

from raftlog.exceptions.transport import FrameRefused, HandshakeRefused
from raftlog.raft.transport.close_codes import BAD_FRAME, FRAME_TOO_LARGE, WRONG_SECRET
from raftlog.raft.transport.frames import MAX_FRAME_BYTES
from raftlog.raft.transport.framing import LengthPrefix
from tests.raft.transport.websocket_pair import connected, frame


@given(st.lists(st.binary(max_size=20)), st.integers(1, 30))
def test_length_prefixed_frames_survive_any_split(frames: list[bytes], size: int) -> None:
    stream = LengthPrefix().encode(*frames) + LengthPrefix().encode_close(WRONG_SECRET, "wrong secret")
    reader = LengthPrefix()
    assert [frame for at in range(0, len(stream), size) for frame in reader.decode(stream[at : at + size])] == frames
    assert isinstance(reader.error, HandshakeRefused)
    assert (reader.error.code, reader.error.reason) == (WRONG_SECRET, "wrong secret")


def test_an_oversized_local_frame_is_refused_by_its_header() -> None:
    reader = LengthPrefix()
    assert reader.decode(reader.encode(bytes(MAX_FRAME_BYTES + 1))[:6]) == []
    assert isinstance(reader.error, FrameRefused)
    assert reader.error.code == FRAME_TOO_LARGE


def test_fragments_are_joined_and_a_ping_between_them_is_answered() -> None:
    client, server = connected()
    assert client.decode(frame(Opcode.BINARY, b"a", fin=False) + frame(Opcode.PING, b"p")) == []
    assert client.decode(frame(Opcode.CONT, b"b") + frame(Opcode.BINARY, b"c")) == [b"ab", b"c"]
    assert client.has_output
    server.receive_data(client.encode())
    assert server.events_received() == [Frame(Opcode.PONG, b"p")]


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (frame(Opcode.TEXT), BAD_FRAME),
        (frame(Opcode.CONT), BAD_FRAME),
        (frame(Opcode.BINARY, bytes(MAX_FRAME_BYTES + 1))[:10], FRAME_TOO_LARGE),
        (frame(Opcode.BINARY, bytes(MAX_FRAME_BYTES), fin=False) + frame(Opcode.CONT, b"x"), FRAME_TOO_LARGE),
    ],
    ids=["text", "no first fragment", "large frame", "large fragments"],
)
def test_an_invalid_websocket_frame_is_refused(data: bytes, code: int) -> None:
    client, _ = connected()
    assert client.decode(data) == []
    assert isinstance(client.error, FrameRefused)
    assert client.error.code == code
