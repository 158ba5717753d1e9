"""The frames that carry messages over an authenticated connection (rule: bounded messages).

A frame is one binary WebSocket message, or one length-prefixed record on a Unix socket. It has a sequence number, a
kind, a body and a tag. The handshake chooses the format: frame_cipher.py encrypts the body, and frame_mac.py does not.

Each direction numbers its frames from 0. The tag authenticates the sequence, kind and body, under the session key for
that direction. The receiver therefore detects any injected, modified, replayed, dropped or reordered frame.

There are two kinds:

- MESSAGES: a msgpack list of messages. All pending messages share a frame if they fit.
- CHUNK: part of a message that is too large for a frame. A chunk starts with the total size and the offset (8 bytes
  each, big-endian), followed by at most CHUNK_BYTES of the message. Other messages may be sent between two chunks, but
  the chunks of two messages are never interleaved.

Every error ends the connection, and the side that opened the connection reconnects. close_codes.py has the remedies.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, Protocol

import msgspec

from raftlog.exceptions.consensus import InvalidEntry
from raftlog.exceptions.transport import FrameRefused
from raftlog.raft.consensus.messages import AppendEntries
from raftlog.raft.server.ports import PeerMessage
from raftlog.raft.transport.close_codes import BAD_FRAME, BAD_TAG, FRAME_TOO_LARGE, WRONG_NODE

KIB: Final = 1024
SEQUENCE_BYTES: Final = 8  # both formats begin with the sequence
OVERHEAD_BYTES: Final = SEQUENCE_BYTES + 1 + 16  # with the kind and the tag

# The largest body that is accepted, and the frame around it.
MAX_BODY_BYTES: Final = 512 * KIB
MAX_FRAME_BYTES: Final = OVERHEAD_BYTES + MAX_BODY_BYTES
# The largest part of a message in one chunk (rule: bounded messages).
CHUNK_BYTES: Final = 256 * KIB
# The largest body that is sent: it fits an AppendEntries with 256 KiB of payloads.
WHOLE_BYTES: Final = CHUNK_BYTES + 64 * KIB
# The default limit of a message that arrives in chunks: a transaction (64 MiB) and its headers.
MAX_MESSAGE_BYTES: Final = 68 * KIB * KIB

MESSAGES: Final = 0
CHUNK: Final = 1

_CHUNK_HEADER: Final = struct.Struct(">QQ")


class FrameProtection(Protocol):
    """The format of the frames in one direction of a session, with its key."""

    def seal(self, sequence: int, kind: int, body: bytes) -> bytes:
        """Return the frame. Never pass the same `sequence` twice."""

    def open(self, sequence: int, frame: bytes) -> tuple[int, memoryview] | None:
        """Return the kind and body of a frame that begins with `sequence`, or None if its tag is wrong."""


class Codec[T]:
    """Encodes and decodes lists of messages of one union type. Stateless and thread-safe."""

    def __init__(self, message_type: Any) -> None:
        self.encode: Callable[[Sequence[T]], bytes] = msgspec.msgpack.Encoder().encode
        self._decoder: msgspec.msgpack.Decoder[list[T]] = msgspec.msgpack.Decoder(list[message_type])

    def decode(self, data: bytes | memoryview) -> list[T]:
        """Decode messages and validate any EntryBatch in them. Raises FrameRefused."""
        try:
            messages = self._decoder.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise FrameRefused(f"a body of {len(data)} bytes cannot be decoded: {error}", BAD_FRAME) from error
        for message in messages:
            if isinstance(message, AppendEntries) and (message.entries.payloads or message.entries.runs):
                try:
                    message.entries.check()
                except InvalidEntry as error:
                    text = f"entries of an AppendEntries from {message.sender}: {error}"
                    raise FrameRefused(text, BAD_FRAME) from error
        return messages


PEER_CODEC: Final[Codec[PeerMessage]] = Codec(PeerMessage)


def check_ends(messages: Sequence[PeerMessage], peer: str, own: str) -> None:
    """Raise FrameRefused unless every message is from the authenticated `peer` and addressed to the node `own`."""
    for message in messages:
        if message.sender != peer or message.recipient != own:
            raise FrameRefused(
                f"a message from {message.sender[:40]!r} to {message.recipient[:40]!r} "
                f"on the connection from {peer!r} to {own!r}",
                WRONG_NODE,
            )


class FrameWriter[T]:
    """The sending half of a session. Not thread-safe; frames must be sent in the order they were produced."""

    def __init__(self, protection: FrameProtection, codec: Codec[T]) -> None:
        self._protection = protection
        self._codec = codec
        self.sequence = 0  # of the next frame

    def frames(self, messages: Sequence[T], urgent: Callable[[], Sequence[T]] = tuple) -> Iterator[bytes]:
        """Return the frames for `messages`, in order. Send each one before taking the next.

        Messages returned by `urgent()` are inserted between the chunks of a large message.
        """
        body = self._codec.encode(messages)
        return iter([self.seal(body, MESSAGES)]) if len(body) <= WHOLE_BYTES else self._several(messages, urgent)

    def _several(self, messages: Sequence[T], urgent: Callable[[], Sequence[T]]) -> Iterator[bytes]:
        group: list[T] = []
        group_bytes = 0
        for message in messages:
            body = self._codec.encode([message])
            if group and group_bytes + len(body) > WHOLE_BYTES - 8:
                yield self.seal(self._codec.encode(group), MESSAGES)
                group, group_bytes = [], 0
            if len(body) <= WHOLE_BYTES - 8:
                group.append(message)
                group_bytes += len(body)
                continue
            view = memoryview(body)  # so that each chunk is copied only once
            for offset in range(0, len(body), CHUNK_BYTES):
                if offset and (first := urgent()):
                    yield self.seal(self._codec.encode(first), MESSAGES)
                yield self.seal(_CHUNK_HEADER.pack(len(body), offset) + view[offset : offset + CHUNK_BYTES], CHUNK)
        if group:
            yield self.seal(self._codec.encode(group), MESSAGES)

    def seal(self, body: bytes, kind: int) -> bytes:
        """Wrap `body` in the next frame."""
        sequence = self.sequence
        self.sequence += 1  # first, so that not even an exception lets a nonce be used again
        return self._protection.seal(sequence, kind, body)


class FrameReader[T]:
    """The receiving half of a session. Not thread-safe. After FrameRefused, the connection must be closed."""

    def __init__(
        self, protection: FrameProtection, codec: Codec[T], max_message_bytes: int = MAX_MESSAGE_BYTES
    ) -> None:
        self._protection = protection
        self._codec = codec
        self._max_message_bytes = max_message_bytes
        self.sequence = 0  # expected of the next frame
        # The part of a chunked message received so far, and the message's total size.
        self._part = bytearray()
        self._total = 0

    def messages(self, frame: bytes) -> Sequence[T]:
        """Return the messages in `frame`, or the chunked message that it completes. Raises FrameRefused."""
        kind, body = self.open(frame)
        if kind == MESSAGES:
            return self._codec.decode(body)
        if kind == CHUNK:
            return self._chunk(body)
        raise FrameRefused(f"kind is {kind}, but must be one of {MESSAGES} and {CHUNK}", BAD_FRAME)

    def open(self, frame: bytes) -> tuple[int, memoryview]:
        """Verify the frame's sequence and tag, and return its kind and body. Raises FrameRefused."""
        if len(frame) > MAX_FRAME_BYTES:
            raise FrameRefused(
                f"frame is {len(frame)} bytes, the limit is MAX_FRAME_BYTES {MAX_FRAME_BYTES}", FRAME_TOO_LARGE
            )
        if len(frame) < OVERHEAD_BYTES:
            raise FrameRefused(f"frame is {len(frame)} bytes, the minimum is {OVERHEAD_BYTES}", BAD_FRAME)
        sequence = int.from_bytes(frame[:SEQUENCE_BYTES], "big")
        if sequence != self.sequence:
            raise FrameRefused(
                f"sequence is {sequence} instead of {self.sequence}: a frame was replayed, lost or reordered", BAD_TAG
            )
        opened = self._protection.open(sequence, frame)
        if opened is None:
            raise FrameRefused(f"tag of a frame of {len(frame)} bytes is wrong", BAD_TAG)
        self.sequence += 1
        return opened

    def _chunk(self, body: memoryview) -> Sequence[T]:
        if len(body) <= _CHUNK_HEADER.size:
            raise FrameRefused(f"chunk is {len(body)} bytes, the minimum is {_CHUNK_HEADER.size + 1}", BAD_FRAME)
        total, offset = _CHUNK_HEADER.unpack_from(body)
        data = body[_CHUNK_HEADER.size :]
        if total > self._max_message_bytes:
            raise FrameRefused(
                f"message is {total} bytes, the limit is max_message_bytes {self._max_message_bytes}", FRAME_TOO_LARGE
            )
        if len(data) > CHUNK_BYTES:
            raise FrameRefused(f"chunk is {len(data)} bytes, the limit is CHUNK_BYTES {CHUNK_BYTES}", FRAME_TOO_LARGE)
        if offset != len(self._part) or (offset and total != self._total):
            expected = f"{len(self._part)} of {self._total}"
            raise FrameRefused(f"chunk at offset {offset} of {total} bytes, expected {expected}", BAD_FRAME)
        if offset + len(data) > total:
            raise FrameRefused(f"chunk ends at {offset + len(data)}, beyond its message's {total} bytes", BAD_FRAME)
        self._part += data
        self._total = total
        if len(self._part) < total:
            return ()
        encoded, self._part, self._total = self._part, bytearray(), 0
        return self._codec.decode(memoryview(encoded))
