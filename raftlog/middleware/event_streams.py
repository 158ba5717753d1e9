"""Ends streams of server-sent events when `raft drain` asks, because they never finish by themselves.

A browser then reconnects, through the balancer, to another host. Other streaming responses are left alone, because
their clients would mistake the part that they have received for the whole.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final

from django.http.response import HttpResponseBase

from raftlog.client.in_flight import must_end_streams

INTERVAL: Final = 0.5  # seconds between two checks while an asynchronous stream has no event


def end_when_drained(response: HttpResponseBase) -> None:
    """Make a response end once must_end_streams() is true, if it is a stream of server-sent events."""
    if response.streaming and response.get("Content-Type", "").lower().startswith("text/event-stream"):
        stream: Any = response
        until_drained = _async_until_drained if stream.is_async else _until_drained
        stream.streaming_content = until_drained(stream.streaming_content)


def _until_drained(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the chunks until must_end_streams() is true.

    A thread cannot be interrupted, so the stream ends after its next chunk.
    """
    for chunk in chunks:
        yield chunk
        if must_end_streams():
            return


async def _async_until_drained(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield the chunks until must_end_streams() is true.

    A stream that is waiting for its next event is cancelled, as if its client had disconnected.
    """
    loop = asyncio.get_running_loop()
    waiting: asyncio.Timeout | None = None  # while the view's iterator runs
    must_end = False
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal must_end, timer
        must_end = must_end_streams()
        if not must_end:
            timer = loop.call_later(INTERVAL, check)
        elif waiting is not None:
            waiting.reschedule(loop.time())

    timer = loop.call_later(INTERVAL, check)
    try:
        while not must_end:
            try:
                async with asyncio.timeout(None) as waiting:
                    chunk = await anext(chunks, None)
            except TimeoutError:
                if must_end:
                    return
                raise
            finally:
                waiting = None
            if chunk is None:
                return
            yield chunk
    finally:
        timer.cancel()
        if close := getattr(chunks, "aclose", None):
            await close()
