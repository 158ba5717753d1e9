"""apropose() also works where the thread of the caller's queries has gone, or runs the caller's event loop."""

import asyncio

import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async

from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item

pytestmark = pytest.mark.usefixtures("leader")


def test_a_task_proposes_after_its_request_has_ended():
    async def after(ended):
        await ended.wait()
        await commands.add_item.apropose(name="nail", stock=10)

    async def view(ended):
        return asyncio.create_task(after(ended))

    def synchronous_middleware(ended):
        return async_to_sync(view)(ended)

    async def serve():
        ended = asyncio.Event()
        async with ThreadSensitiveContext():
            task = await sync_to_async(synchronous_middleware)(ended)
        ended.set()
        await task

    asyncio.run(serve())
    assert Item.objects.get().stock == 10


def test_a_synchronous_view_proposes_in_its_own_event_loop_under_asgi():
    def view():
        asyncio.run(asyncio.wait_for(commands.add_item.apropose(name="nail", stock=10), 10))

    async def serve():
        async with ThreadSensitiveContext():
            await sync_to_async(view)()

    asyncio.run(serve())
    assert Item.objects.get().stock == 10
