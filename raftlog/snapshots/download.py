"""Reads a peer's snapshot in chunks, for a node that has fallen behind (pull.py) and for `raft repair`."""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from raftlog.exceptions.transport import TransportError
from raftlog.snapshots.incoming import Incoming
from raftlog.snapshots.requests import ReadSnapshot
from raftlog.utils.rate_limit import RateLimit

CHUNK_TIME: Final = 0.5  # seconds' worth of data in one request, so that round trips do not limit the rate


class Chunk(NamedTuple):
    size: int
    received: int  # bytes of the whole snapshot, including this chunk
    speed: float  # bytes per second since the download began
    pause: float  # seconds to wait before the next chunk, to stay within the limit


def download(
    incoming: Incoming,
    read: Callable[[ReadSnapshot], bytes],
    *,
    node_id: str,
    bytes_per_second: float,
    monotonic: Callable[[], float],
) -> Iterator[Chunk]:
    """Append the rest of the snapshot that `incoming` has begun, and yield after each chunk. Raises TransportError."""
    about, began, speed = incoming.about, monotonic(), 0.0
    received = before = incoming.received
    limit = RateLimit(bytes_per_second, began)
    while received < about.bytes:
        size = round(min(speed, bytes_per_second) * CHUNK_TIME)
        if not (data := read(ReadSnapshot(node_id, about.snapshot, received, size))):
            raise TransportError(f"its snapshot ends after {received} of {about.bytes} bytes")
        incoming.append(data)
        received += len(data)
        speed = (received - before) / max(monotonic() - began, 0.001)
        yield Chunk(len(data), received, speed, limit.delay(len(data), monotonic()))
