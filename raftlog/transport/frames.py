"""Frames: what travels over an authenticated connection (rule: bounded messages).

A frame is one binary WebSocket message:

    sequence (8 bytes, big-endian) | tag (16 bytes) | kind (1 byte) | body

The sequence counts the frames of this direction from 0. The tag is a BLAKE2b over sequence, kind and body, keyed with
the session's key of this direction. So the receiver notices every frame that was injected, changed, repeated, dropped
or moved, and ends the connection.

There are two kinds:

- MESSAGES: a msgpack list of messages. Everything that waits goes into one frame.
- CHUNK: a part of one message that is too large for a frame. It begins with the total size and the offset (8 bytes
  each, big-endian), and at most CHUNK_BYTES of the message follow. Frames with other messages may stand between two
  chunks, but no chunks of another message.
"""

from __future__ import annotations

import hmac
import struct
from collections.abc import Callable, Iterator, Sequence
from hashlib import blake2b
from typing import Any, Final, Generic, TypeVar

import msgspec

from raftlog.consensus.messages import AppendEntries
from raftlog.exceptions import FrameRefused, InvalidEntry
from raftlog.runtime.ports import PeerMessage
from raftlog.transport.close_codes import BAD_FRAME, BAD_TAG, FRAME_TOO_LARGE, WRONG_NODE

KIB: Final = 1024
TAG_BYTES: Final = 16
TAG_AT: Final = 8
KIND_AT: Final = TAG_AT + TAG_BYTES
BODY_AT: Final = KIND_AT + 1

# The largest body that is accepted, and the frame around it.
MAX_BODY_BYTES: Final = 512 * KIB
MAX_FRAME_BYTES: Final = BODY_AT + MAX_BODY_BYTES
# The largest part of a message in one chunk (rule: bounded messages).
CHUNK_BYTES: Final = 256 * KIB
# The largest body sent: an AppendEntries with 256 KiB of payloads and its own fields goes whole.
WHOLE_BYTES: Final = CHUNK_BYTES + 64 * KIB
# The default limit of a message that arrives in chunks: a transaction (64 MiB) and its headers.
MAX_MESSAGE_BYTES: Final = 68 * KIB * KIB

MESSAGES: Final = 0
CHUNK: Final = 1

_CHUNK_HEADER: Final = struct.Struct(">QQ")

T = TypeVar("T")


class Codec(Generic[T]):
    """Encodes and decodes lists of messages of one union. Stateless: any thread may use it."""

    def __init__(self, message_type: Any) -> None:
        encoder = msgspec.msgpack.Encoder()
        self.encode: Callable[[Sequence[T]], bytes] = encoder.encode
        self.encode_into: Callable[[Sequence[T], bytearray, int], None] = encoder.encode_into
        self._decoder: msgspec.msgpack.Decoder[list[T]] = msgspec.msgpack.Decoder(list[message_type])

    def decode(self, data: bytes | memoryview) -> list[T]:
        """Each message is checked. Raises FrameRefused."""
        try:
            messages = self._decoder.decode(data)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            raise FrameRefused(f"a body of {len(data)} bytes cannot be decoded: {error}", BAD_FRAME) from error
        for message in messages:
            check_message(message)
        return messages


def check_message(message: Any) -> None:
    """Check that entries from outside keep the guarantees of an EntryBatch. Raises FrameRefused."""
    if type(message) is AppendEntries and (message.entries.payloads or message.entries.runs):
        try:
            message.entries.check()
        except InvalidEntry as error:
            raise FrameRefused(f"entries of an AppendEntries from {message.sender}: {error}", BAD_FRAME) from error


PEER_CODEC: Final[Codec[PeerMessage]] = Codec(PeerMessage)


def check_ends(messages: Sequence[PeerMessage], peer: str, own: str) -> None:
    """Raises FrameRefused unless each message is from `peer`, whom the handshake has proved, and for the node `own`."""
    for message in messages:
        if message.sender != peer or message.recipient != own:
            raise FrameRefused(
                f"a message from {message.sender[:40]!r} to {message.recipient[:40]!r} "
                f"on the connection from {peer!r} to {own!r}",
                WRONG_NODE,
            )


class FrameWriter(Generic[T]):
    """The sending half of a session. One thread at a time uses it, and sends the frames in their order."""

    def __init__(self, key: bytes, codec: Codec[T]) -> None:
        self._tag = blake2b(key=key, digest_size=TAG_BYTES)
        self._codec = codec
        self.sequence = 0  # of the next frame

    def frames(self, messages: Sequence[T], urgent: Callable[[], Sequence[T]] = tuple) -> Iterator[bytearray]:
        """Frames with `messages` in order. Send each one before you take the next.

        The messages that `urgent()` returns go between the chunks of a large message.
        """
        frame = bytearray(BODY_AT)
        self._codec.encode_into(messages, frame, BODY_AT)
        if len(frame) <= BODY_AT + WHOLE_BYTES:
            yield self.seal(frame, MESSAGES)
            return
        group: list[T] = []
        group_bytes = 0
        for message in messages:
            encoded = self._codec.encode([message])
            if group and group_bytes + len(encoded) > WHOLE_BYTES - 8:
                yield self._sealed(group)
                group, group_bytes = [], 0
            if len(encoded) > WHOLE_BYTES - 8:
                yield from self._chunks(encoded, urgent)
            else:
                group.append(message)
                group_bytes += len(encoded)
        if group:
            yield self._sealed(group)

    def _sealed(self, messages: Sequence[T]) -> bytearray:
        frame = bytearray(BODY_AT)
        self._codec.encode_into(messages, frame, BODY_AT)
        return self.seal(frame, MESSAGES)

    def _chunks(self, encoded: bytes, urgent: Callable[[], Sequence[T]]) -> Iterator[bytearray]:
        view = memoryview(encoded)
        for offset in range(0, len(view), CHUNK_BYTES):
            if offset and (first := urgent()):
                yield self._sealed(first)
            frame = bytearray(BODY_AT)
            frame += _CHUNK_HEADER.pack(len(view), offset)
            frame += view[offset : offset + CHUNK_BYTES]
            yield self.seal(frame, CHUNK)

    def seal(self, frame: bytearray, kind: int) -> bytearray:
        """Fill in the part of `frame` before its body."""
        frame[0:TAG_AT] = self.sequence.to_bytes(8, "big")
        frame[KIND_AT] = kind
        self.sequence += 1
        tag = self._tag.copy()
        tag.update(frame[0:TAG_AT])
        tag.update(memoryview(frame)[KIND_AT:])
        frame[TAG_AT:KIND_AT] = tag.digest()
        return frame


class FrameReader(Generic[T]):
    """The receiving half of a session. After a FrameRefused the connection must be ended."""

    def __init__(self, key: bytes, codec: Codec[T], max_message_bytes: int = MAX_MESSAGE_BYTES) -> None:
        self._tag = blake2b(key=key, digest_size=TAG_BYTES)
        self._codec = codec
        self._max_message_bytes = max_message_bytes
        self.sequence = 0  # that the next frame must have
        # Of a message that travels in chunks: those received so far, their bytes, and the bytes of the whole. Or 0.
        self._parts: list[bytes] = []
        self._received = 0
        self._total = 0

    def messages(self, frame: bytes) -> Sequence[T]:
        """The messages of this frame, or the message whose last chunk it is. Raises FrameRefused."""
        body = self.open(frame)
        kind = frame[KIND_AT]
        if kind == MESSAGES:
            return self._codec.decode(body)
        if kind == CHUNK:
            return self._chunk(body)
        raise FrameRefused(f"kind is {kind}, known are {MESSAGES} and {CHUNK}", BAD_FRAME)

    def open(self, frame: bytes) -> memoryview:
        """The body of the frame, once its tag and its sequence are checked. Raises FrameRefused."""
        if len(frame) > MAX_FRAME_BYTES:
            raise FrameRefused(
                f"frame is {len(frame)} bytes, the limit is MAX_FRAME_BYTES {MAX_FRAME_BYTES}", FRAME_TOO_LARGE
            )
        if len(frame) < BODY_AT:
            raise FrameRefused(f"frame is {len(frame)} bytes, the least is {BODY_AT}", BAD_FRAME)
        view = memoryview(frame)
        tag = self._tag.copy()
        tag.update(view[:TAG_AT])
        tag.update(view[KIND_AT:])
        if not hmac.compare_digest(tag.digest(), view[TAG_AT:KIND_AT]):
            raise FrameRefused(f"tag of a frame of {len(frame)} bytes is wrong", BAD_TAG)
        sequence = int.from_bytes(view[:TAG_AT], "big")
        if sequence != self.sequence:
            raise FrameRefused(
                f"sequence is {sequence} where {self.sequence} follows: a frame was repeated, lost or moved", BAD_TAG
            )
        self.sequence += 1
        return view[BODY_AT:]

    def _chunk(self, body: memoryview) -> Sequence[T]:
        if len(body) <= _CHUNK_HEADER.size:
            raise FrameRefused(f"chunk is {len(body)} bytes, the least is {_CHUNK_HEADER.size + 1}", BAD_FRAME)
        total, offset = _CHUNK_HEADER.unpack_from(body)
        data = body[_CHUNK_HEADER.size :]
        if total > self._max_message_bytes:
            raise FrameRefused(
                f"message is {total} bytes, the limit is max_message_bytes {self._max_message_bytes}", FRAME_TOO_LARGE
            )
        if len(data) > CHUNK_BYTES:
            raise FrameRefused(f"chunk is {len(data)} bytes, the limit is CHUNK_BYTES {CHUNK_BYTES}", FRAME_TOO_LARGE)
        if offset != self._received or (offset and total != self._total):
            raise FrameRefused(
                f"chunk at offset {offset} of {total} bytes, where {self._received} of {self._total} follows", BAD_FRAME
            )
        if offset + len(data) > total:
            raise FrameRefused(f"chunk ends at {offset + len(data)}, beyond its message's {total} bytes", BAD_FRAME)
        self._parts.append(bytes(data))
        self._total = total
        self._received += len(data)
        if self._received < total:
            return ()
        encoded = b"".join(self._parts)
        self._parts, self._received, self._total = [], 0, 0
        return self._codec.decode(encoded)
