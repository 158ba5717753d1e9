"""Proxies that forget their open connections, and the check that every host writes again soon afterwards."""

import asyncio
import contextlib
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from demo_site.room.proxy import CHUNK_BYTES, Pair, ProxyNetwork
from tests.torture.records import APPLIED, Call
from tests.torture.schedule import WRITES_WITHIN

# A write in the first seconds proves nothing, because the leader may not have stepped down yet.
TOO_EARLY: Final = 3.0


@dataclass(eq=False)
class _Stream:
    """One direction of an open connection."""

    pair: Pair
    is_requests: bool  # whether it comes from the side that has connected
    is_silent: bool = False


class ForgetfulNetwork(ProxyNetwork):
    """A silent stream is still read, so TCP notices nothing. Neither its bytes nor its end are passed on."""

    def __init__(self, node_ids: Sequence[str], ports: Sequence[int]) -> None:
        self._streams: set[_Stream] = set()  # only the loop's thread uses this
        super().__init__(node_ids, ports)

    def silence(self, node_ids: Collection[str], *, requests: bool = True, responses: bool = True) -> None:
        """Silence these directions of the connections that are open to and from the nodes. New ones work."""

        def mark() -> None:
            for stream in self._streams:
                if not set(stream.pair).isdisjoint(node_ids) and (requests if stream.is_requests else responses):
                    stream.is_silent = True

        self._loop.call_soon_threadsafe(mark)

    async def _pump(self, pair: Pair, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, data: bytes) -> None:
        stream = _Stream(pair, is_requests=bool(data))  # the first data is the hello
        self._streams.add(stream)
        try:
            with contextlib.suppress(OSError):
                while data or (data := await reader.read(CHUNK_BYTES)):
                    while pair in self._cut:
                        await self._changed.wait()
                    if not stream.is_silent:
                        writer.write(data)
                        await writer.drain()
                    data = b""
            if stream.is_silent:
                await asyncio.Event().wait()  # returning would close the other side's socket
        finally:
            self._streams.discard(stream)


def judge(fault: str, since: float, hosts: Sequence[str], calls: Sequence[Call]) -> tuple[str, list[str]]:
    """Return a line for the report, and the violations. New connections have been possible `since` that time."""
    pauses, violations = [], []
    for host in hosts:
        written = sorted(
            call.ended.at - since
            for call in calls
            if call.called.key == host and call.called.reference and call.ended is not None
            if call.end == APPLIED and since < call.ended.at <= since + WRITES_WITHIN
        )
        if not written or written[-1] < TOO_EARLY:
            violations.append(f"{host} did not write within {WRITES_WITHIN:g} s of {fault}, at {since:.3f}")
        pauses += [after - before for before, after in pairwise([0.0, *written, WRITES_WITHIN])]
    return (
        f"{fault}: once a new connection was possible, a host's writes paused for up to {max(pauses):.1f} s",
        violations,
    )
