"""Under ASGI, raftlog's middleware does its work without changing how Django runs a view."""

import asyncio
import logging

import pytest
from asgiref.sync import sync_to_async
from django.core.handlers.asgi import ASGIHandler
from django.db import connection, connections
from django.http import HttpResponse
from django.test import override_settings
from django.urls import path

import raftlog.middleware
from raftlog.client import effects
from raftlog.client.node_log import use_log
from raftlog.client.retry import _watch
from raftlog.client.transaction_log import InlineLog
from raftlog.exceptions.database import TransactionConflict
from tests.apply.conftest import migrated_sqlite
from tests.apply.warehouse.models import Item

ALL = [f"raftlog.middleware.{name}" for name in raftlog.middleware.__all__]
_, RETRY, _ = ALL
WAIT = 60


async def view(request):
    return await request.scope["view"](request)


urlpatterns = [path("", view)]


@pytest.fixture(autouse=True)
def project(tmp_path, django_db_blocker):
    use_log("default", InlineLog())
    settings = override_settings(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
    with django_db_blocker.unblock(), migrated_sqlite(tmp_path), settings:
        yield


async def post(middleware, view, events=None):
    """Send a request through Django's ASGI handler. Returns the response's status and body."""
    events, sent = events or asyncio.Queue(), []
    events.put_nowait({"type": "http.request", "body": b"the body"})

    async def send(event):
        sent.append(event)

    with override_settings(MIDDLEWARE=middleware):
        handler = ASGIHandler()
    headers = [(b"host", b"shop")]
    await handler({"type": "http", "method": "POST", "path": "/", "headers": headers, "view": view}, events.get, send)
    return (sent[0]["status"], sent[1]["body"]) if sent else None


async def add_item(request=None):
    number = await Item.objects.acount() + 1
    await Item.objects.acreate(pk=number, name=f"item {number}", stock=1)
    return HttpResponse(str(number))


def test_django_adapts_no_middleware(caplog):
    with override_settings(MIDDLEWARE=ALL, DEBUG=True), caplog.at_level(logging.DEBUG, "django.request"):
        ASGIHandler()
    assert "adapted" not in caplog.text


@pytest.mark.parametrize("middleware", [[], *([name] for name in ALL)], ids=str)
def test_a_task_that_a_view_has_started_can_write_after_the_response(middleware):
    async def main():
        has_responded, tasks = asyncio.Event(), []

        async def later():
            await has_responded.wait()
            await add_item()
            await sync_to_async(connections.close_all)()

        async def start_task(request):
            tasks.append(asyncio.create_task(later()))
            return HttpResponse("started")

        assert await post(middleware, start_task) == (200, b"started")
        has_responded.set()
        await asyncio.wait_for(*tasks, WAIT)

    asyncio.run(main())
    assert Item.objects.count() == 1


def test_an_async_view_that_conflicts_is_retried_with_its_body():
    bodies = []

    async def conflict_once(request):
        bodies.append(request.read())
        if len(bodies) == 1:
            raise TransactionConflict("another transaction was first")
        assert await sync_to_async(lambda: _watch in connection.execute_wrappers)()
        return await add_item()

    assert asyncio.run(post([RETRY], conflict_once)) == (200, b"1")
    assert bodies == [b"the body"] * 2


def test_an_async_view_that_has_caught_a_conflict_writes_only_in_its_next_attempt():
    async def catch_conflict(request):
        if effects.current().attempt == 1:
            effects.note_conflict()
        await add_item()
        return HttpResponse(str(effects.current().attempt))

    assert asyncio.run(post([RETRY], catch_conflict)) == (200, b"2")
    assert Item.objects.count() == 1


def test_a_disconnect_cancels_the_view():
    async def main():
        events = asyncio.Queue()

        async def lose_client(request):
            await add_item()
            events.put_nowait({"type": "http.disconnect"})
            await asyncio.Event().wait()

        assert await asyncio.wait_for(post([RETRY], lose_client, events), WAIT) is None
        assert await post([RETRY], add_item) == (200, b"2")

    asyncio.run(main())
