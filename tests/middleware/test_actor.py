"""ActorMiddleware records a request's user and ID, and looks the user up only for a request that writes."""

import re

import pytest
from asgiref.sync import async_to_sync
from django.contrib import auth
from django.contrib.auth.models import Group, Permission, User
from django.contrib.contenttypes.models import ContentType
from django.db import connection, transaction
from django.http import HttpResponse
from django.test import AsyncClient, Client
from django.test.utils import CaptureQueriesContext
from django.urls import path

from raftlog.apply.transactions.write_set import actor_of, decode_outline
from raftlog.raft.consensus.entries import TRANSACTION
from tests.apply.warehouse.commands import add_item
from tests.apply.warehouse.models import Item
from tests.commands.conftest import leader

__all__ = ["leader"]  # fixtures


def read(request):
    return HttpResponse(Item.objects.count())


def write(request):
    with transaction.atomic():
        Item.objects.create(name=f"item {Item.objects.count()}")
    return HttpResponse()


def call(request):
    return HttpResponse(add_item.propose(name="nail"))


async def write_async(request):
    await Item.objects.acreate(name="screw")
    return HttpResponse()


async def call_async(request):
    return HttpResponse(await add_item.apropose(name="bolt"))


def switch(request):
    write(request)
    auth.logout(request)
    write(request)
    auth.login(request, User.objects.get(username="bob"))
    return write(request)


urlpatterns = [path(view.__name__, view) for view in (read, write, call, write_async, call_async, switch)]


@pytest.fixture
def ada(leader, settings):
    """A client that is logged in as user 7."""
    settings.ROOT_URLCONF = __name__
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
    settings.MIDDLEWARE = [
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "raftlog.middleware.ActorMiddleware",
    ]
    with connection.schema_editor() as editor:
        for model in (ContentType, Permission, Group, User):
            editor.create_model(model)
    client = Client()
    client.force_login(User.objects.create(pk=7, username="ada"))
    leader.proposed.clear()
    return client


def actors(node):
    """The actors of the transactions that have changed items, and then those of the calls."""
    written = [decode_outline(payload) for payload in node.proposed if payload[0] == TRANSACTION]
    groups = [decode_outline(payload).group for payload in node.worker.entries if payload[0] == TRANSACTION]
    return [
        *(outline.actor for outline in written if "warehouse_item" in dict(outline.tables)),
        *(actor_of(record) for group in groups for record in group.calls),
    ]


def test_a_view_that_never_uses_the_user_writes_as_that_user(ada, leader):
    ada.post("/write", headers={"X-Request-ID": "r1"})
    ada.post("/call", headers={"X-Request-ID": "r2"})
    client = AsyncClient()
    client.cookies = ada.cookies
    async_to_sync(client.post)("/write_async", headers={"X-Request-ID": "r3"})
    async_to_sync(client.post)("/call_async", headers={"X-Request-ID": "r4"})
    assert sorted((actor.request_id, actor.user) for actor in actors(leader)) == [(f"r{n}", "7") for n in range(1, 5)]


def test_a_request_that_only_reads_loads_neither_session_nor_user(ada):
    with CaptureQueriesContext(connection) as queries:
        response = ada.post("/read")
    assert (len(queries), response.wsgi_request.session.accessed) == (1, False)


def test_the_user_follows_logout_and_login(ada, leader):
    User.objects.create(pk=8, username="bob")
    ada.post("/switch")
    assert [actor.user for actor in actors(leader)] == ["7", "", "8"]
    assert len({actor.request_id for actor in actors(leader)}) == 1


def test_a_session_that_is_no_longer_valid_names_no_user_and_is_left_alone(ada, leader):
    User.objects.update(password="changed")
    response = ada.post("/write")
    assert [actor.user for actor in actors(leader)] == [""]
    assert not response.wsgi_request.session.modified


def test_a_malformed_request_id_is_replaced(ada, leader):
    for given in ("", "<b>", "r" * 201, "é"):
        ada.post("/write", headers={"X-Request-ID": given})
    found = {actor.request_id for actor in actors(leader)}
    assert len(found) == 4
    assert all(re.fullmatch("[0-9a-f]{32}", each) for each in found)
