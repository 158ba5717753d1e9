"""ReadYourWrites puts the index of a user's last write into a cookie. The user's next read waits for that index."""

import asyncio
import threading
import time

import pytest
from django.core import signing
from django.db import models
from django.http import HttpResponse
from django.test import AsyncClient, Client, override_settings
from django.urls import path

from raftlog.client import reads
from raftlog.client.command import command
from raftlog.middleware.own_writes import SALT
from raftlog.node import run as node_process
from tests.client.one_node import one_node, sqlite_settings


class Memo(models.Model):
    text = models.CharField(max_length=20)

    class Meta:
        app_label = "tests_backends"
        db_table = "memo"

    def __str__(self):
        return self.text


@command
def add_memo(ctx, *, text: str) -> int:
    return Memo.objects.create(pk=ctx.index, text=text).pk


def write(request):
    return HttpResponse(str(add_memo.propose(text="x")))


def write_rows(request):
    Memo.objects.create(text="y")
    return HttpResponse("written")


def read(request):
    return HttpResponse(",".join(Memo.objects.values_list("text", flat=True)))


async def async_write(request):
    return HttpResponse(str(await add_memo.apropose(text="z")))


async def async_read(request):
    return HttpResponse(",".join([memo.text async for memo in Memo.objects.all()]))


urlpatterns = [
    path("write/", write),
    path("rows/", write_rows),
    path("read/", read),
    path("async-write/", async_write),
    path("async-read/", async_read),
]
requests_settings = override_settings(
    ROOT_URLCONF=__name__,
    MIDDLEWARE=["raftlog.middleware.RetryConflictsMiddleware", "raftlog.middleware.ReadYourWrites"],
    ALLOWED_HOSTS=["*"],
)
COOKIE = "raftlog_written"
FAR_INDEX = 10**6  # of an entry that no host has applied


@pytest.fixture
def node(tmp_path, django_db_blocker, monkeypatch):
    monkeypatch.setattr(node_process, "is_listening", lambda settings: True)
    with django_db_blocker.unblock(), one_node(sqlite_settings(tmp_path), Memo) as made:
        yield made


def mark(index, cluster=None):
    """The cookie of a user whose last write is the entry at `index`."""
    return signing.dumps((reads.cluster_here() if cluster is None else cluster, index), salt=SALT)


def with_mark(value):
    client = Client()
    client.cookies[COOKIE] = value
    return client


@requests_settings
def test_a_response_has_the_cookie_only_if_the_request_wrote(node):
    client = Client()
    response = client.get("/write/")
    cluster, index = signing.loads(response.cookies[COOKIE].value, salt=SALT)
    assert index == int(response.content) == node.machine.last_applied
    assert cluster == reads.cluster_here() != ""
    assert response.cookies[COOKIE]["httponly"]
    assert response["Raftlog-Written"] == response.cookies[COOKIE].value
    response = client.get("/read/")
    assert response.content == b"x"
    assert COOKIE not in response.cookies
    assert "Raftlog-Written" not in response
    response = client.get("/rows/")
    assert signing.loads(response.cookies[COOKIE].value, salt=SALT)[1] == node.machine.last_applied


class SavesWhenTheResponsePasses:
    """A middleware that writes after the view, as SessionMiddleware does."""

    def __init__(self, get_response):
        self.get_response = get_response

    def __call__(self, request):
        response = self.get_response(request)
        add_memo.propose(text="session")
        return response


@pytest.mark.parametrize("is_inside", [True, False])
def test_the_cookie_includes_writes_of_middleware_after_read_your_writes(node, is_inside):
    """The system check W009 finds the wrong order."""
    own, saver = "raftlog.middleware.ReadYourWrites", f"{__name__}.SavesWhenTheResponsePasses"
    middleware = [own, saver] if is_inside else [saver, own]
    with requests_settings, override_settings(MIDDLEWARE=middleware):
        response = Client().get("/read/")
    assert (COOKIE in response.cookies) is is_inside
    if is_inside:
        assert signing.loads(response.cookies[COOKIE].value, salt=SALT)[1] == node.machine.last_applied


@requests_settings
def test_the_next_request_waits_until_this_host_has_applied_the_last_write(node):
    client = with_mark(mark(node.machine.last_applied + 1))
    timer = threading.Timer(0.1, add_memo.propose, kwargs={"text": "mine"})
    timer.start()
    response = client.get("/read/")
    timer.join()
    assert response.content == b"mine"


@requests_settings
@override_settings(RAFTLOG={"READ_YOUR_WRITES_TIMEOUT": 0.01})
def test_a_host_that_lacks_the_last_write_answers_503(node):
    response = with_mark(mark(FAR_INDEX)).get("/read/")
    assert response.status_code == 503
    assert response["Retry-After"] == "1"
    assert str(FAR_INDEX) in response.content.decode()
    response = Client().get("/read/", headers={"Raftlog-Written": mark(FAR_INDEX)})
    assert response.status_code == 503
    with override_settings(RAFTLOG={"READ_YOUR_WRITES_TIMEOUT": 0.01, "READ_YOUR_WRITES_LATE": "serve"}):
        response = with_mark(mark(FAR_INDEX)).get("/read/")
        assert response.status_code == 200
        assert str(FAR_INDEX) in response["Raftlog-Late"]


@override_settings(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=["raftlog.middleware.ReadYourWrites"])
def test_a_request_does_not_wait_for_a_node_that_does_not_run(node, monkeypatch):
    monkeypatch.setattr(node_process, "is_listening", lambda settings: False)
    began_at = time.monotonic()
    assert with_mark(mark(FAR_INDEX)).get("/read/").status_code == 503
    client = AsyncClient()
    client.cookies[COOKIE] = mark(FAR_INDEX)
    assert asyncio.run(client.get("/async-read/")).status_code == 503
    assert time.monotonic() - began_at < 2  # neither request has waited for READ_YOUR_WRITES_TIMEOUT


@requests_settings
@override_settings(RAFTLOG={"READ_YOUR_WRITES_TIMEOUT": 0.01})
@pytest.mark.parametrize(
    "text",
    [
        "rubbish",
        "a:b:c",
        signing.dumps(("x" * 32, FAR_INDEX), salt="another"),
        signing.dumps(FAR_INDEX, salt=SALT),
        signing.dumps(["cluster", "text"], salt=SALT),
        "x" * 5000,
    ],
    # Signed texts contain the time. The tests need fixed names, which are the same in all of pytest's workers.
    ids=["no signature", "no time", "another salt", "no pair", "no index", "too long"],
)
def test_a_cookie_without_a_valid_signature_or_index_is_ignored(node, text):
    assert with_mark(text).get("/read/").status_code == 200


@requests_settings
@override_settings(RAFTLOG={"READ_YOUR_WRITES_TIMEOUT": 0.01})
def test_a_forged_or_old_cookie_or_one_of_another_cluster_is_ignored(node, monkeypatch):
    good = mark(FAR_INDEX)
    rest = good.split(":", 1)[1]
    forged = mark(FAR_INDEX + 1).split(":", 1)[0] + ":" + rest
    assert with_mark(good).get("/read/").status_code == 503
    assert with_mark(forged).get("/read/").status_code == 200
    assert with_mark(mark(FAR_INDEX, "ab" * 16)).get("/read/").status_code == 200
    monkeypatch.setattr("raftlog.middleware.ReadYourWrites.max_age", -1)
    assert with_mark(good).get("/read/").status_code == 200


@override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=["raftlog.middleware.ReadYourWrites"], ALLOWED_HOSTS=["*"])
def test_async_requests_wait_without_blocking_the_loop(node):
    async def run():
        client = AsyncClient()
        response = await client.get("/async-write/")
        index = signing.loads(response.cookies[COOKIE].value, salt=SALT)[1]
        assert index == int(response.content)
        assert (await client.get("/async-read/")).content == b"z"  # this read opens the connection of its thread
        client.cookies[COOKIE] = signing.dumps((cluster, node.machine.last_applied + 1), salt=SALT)
        reading = asyncio.create_task(client.get("/async-read/"))
        await asyncio.sleep(0.05)
        assert not reading.done()
        await add_memo.apropose(text="mine")
        assert (await reading).content == b"z,mine"

    cluster = reads.cluster_here()
    asyncio.run(run())
