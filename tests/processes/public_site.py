"""Settings and views for the tests of a node that serves the public: test_public_port.py and test_flood.py."""

import asyncio
import hashlib
import os
import resource

from django.core.asgi import get_asgi_application
from django.db import connection
from django.http import HttpResponse, StreamingHttpResponse
from django.urls import path

from raftlog.testing.node_settings import *  # noqa: F403

if limit := int(os.environ.get("TEST_DESCRIPTORS", "0")):
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))

ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = __name__
ASGI_APPLICATION = f"{__name__}.application"
MIDDLEWARE = ["raftlog.middleware.ServiceUnavailableMiddleware"]
chunks_made = 0


def page(request):
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM django_session")
    return HttpResponse("a page")


def digest(request):
    found = hashlib.sha256()
    while chunk := request.read(65_536):
        found.update(chunk)
    return HttpResponse(found.hexdigest())


async def download(request):
    async def chunks():
        global chunks_made
        for _ in range(4096):
            chunks_made += 1
            yield bytes(65_536)

    return StreamingHttpResponse(chunks())


async def stream(request, content_type="text/event-stream"):
    async def events():
        yield "data: hello\n\n"
        await asyncio.Event().wait()

    return StreamingHttpResponse(events(), content_type=content_type)


urlpatterns = [
    path("", page),
    path("digest/", digest),
    path("download/", download),
    path("downloaded/", lambda request: HttpResponse(str(chunks_made))),
    path("events/", stream),
    path("export/", stream, {"content_type": "text/csv"}),
]
_django = None


async def application(scope, receive, send):
    """A WebSocket at /echo/ returns its messages. One at any other path handles only the first, for ten seconds."""
    global _django
    if scope["type"] == "http":
        _django = _django or get_asgi_application()
        await _django(scope, receive, send)
        return
    await receive()
    await send({"type": "websocket.accept"})
    while (event := await receive())["type"] == "websocket.receive":
        if scope["path"] != "/echo/":
            await asyncio.sleep(10)
            return
        await send({**event, "type": "websocket.send"})
