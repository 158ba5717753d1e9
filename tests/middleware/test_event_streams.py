"""The middleware ends a stream of server-sent events when `raft drain` asks, and no other response."""

import asyncio
import itertools

import pytest
from django.http import StreamingHttpResponse
from django.test import RequestFactory

from raftlog.client import in_flight
from raftlog.middleware import RetryConflictsMiddleware, ServiceUnavailableMiddleware, event_streams
from raftlog.raft.log.markers import DRAINED, END_STREAMS, mark

EVENTS = "text/event-stream; charset=utf-8"


@pytest.fixture
def drain(settings, tmp_path, monkeypatch):
    settings.RAFTLOG = {"DATA_DIR": tmp_path}
    monkeypatch.setattr(event_streams, "INTERVAL", 0.01)
    in_flight.own_data_dir.cache_clear()
    mark(tmp_path, DRAINED)
    yield lambda: mark(tmp_path, END_STREAMS)
    in_flight.own_data_dir.cache_clear()


def respond(chunks, content_type=EVENTS, middleware=ServiceUnavailableMiddleware):
    response = StreamingHttpResponse(chunks, content_type=content_type)
    return middleware(lambda request: response)(RequestFactory().get("/"))


@pytest.mark.parametrize("middleware", [ServiceUnavailableMiddleware, RetryConflictsMiddleware])
@pytest.mark.parametrize(("content_type", "rest"), [(EVENTS, 0), ("text/csv", 7)])
def test_a_synchronous_stream_ends_between_two_events(drain, middleware, content_type, rest):
    chunks = iter(respond(range(10), content_type, middleware))
    assert list(itertools.islice(chunks, 3)) == [b"0", b"1", b"2"]
    drain()
    assert len(list(chunks)) == rest


def test_an_asynchronous_stream_that_is_waiting_is_cancelled(drain):
    seen = []

    async def events():
        try:
            yield "first"
            drain()
            await asyncio.Event().wait()
        finally:
            seen.append("cleaned up")

    async def read():
        async for chunk in respond(events()):
            seen.append(chunk)

    asyncio.run(asyncio.wait_for(read(), 60))
    assert seen == [b"first", "cleaned up"]


def test_a_timeout_of_the_stream_itself_is_not_hidden(drain):
    async def events():
        yield "first"
        raise TimeoutError("the view's own")

    async def read():
        return [chunk async for chunk in respond(events())]

    with pytest.raises(TimeoutError, match="the view's own"):
        asyncio.run(read())
