"""Uses the public API synchronously or asynchronously, as the setup demands."""

from concurrent.futures import ThreadPoolExecutor

from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import connections
from django.test import AsyncClient, Client

IS_ASYNC = "async" in settings.SETUP
REPLICATED = "replicated" if "stock" in settings.SETUP else "default"


def call(owner, name, /, *args, **kwargs):
    """Call a method such as propose(), or await its variant apropose()."""
    function = async_to_sync(getattr(owner, f"a{name}")) if IS_ASYNC else getattr(owner, name)
    return function(*args, **kwargs)


def propose(command, *args):
    return call(command, "propose", *args)


def schedule(command, *args):
    call(command, "schedule", *args)


def holding(lock, function=lambda lease: lease):
    """Return the result of `function(lease)`, which runs inside `with lock` or `async with lock`."""

    async def hold():
        async with lock as lease:
            return await sync_to_async(function)(lease)

    if IS_ASYNC:
        return async_to_sync(hold)()
    with lock as lease:
        return function(lease)


def in_threads(count, function):
    def run(_number):
        try:
            return function()
        finally:
            connections.close_all()

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(run, range(count)))


class Browser:
    """A logged-in client, whose requests go through Django's WSGI or ASGI handler."""

    def __init__(self, user):
        self.user = user
        client = AsyncClient() if IS_ASYNC else Client()
        client.force_login(user)
        self.get = async_to_sync(client.get) if IS_ASYNC else client.get
        self.post = async_to_sync(client.post) if IS_ASYNC else client.post
