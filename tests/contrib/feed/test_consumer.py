"""Browsers subscribe to the changes of permitted models. The server closes connections that are not read."""

import asyncio
import json
from datetime import UTC, datetime
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from channels.testing import WebsocketCommunicator
from django.contrib.auth.models import AnonymousUser
from django.db import OperationalError, models
from django.test.utils import isolate_apps

from raftlog.contrib.feed import consumers as channels
from raftlog.contrib.feed import messages
from raftlog.contrib.feed import reader as reading
from raftlog.contrib.feed.consumers import ChangesConsumer
from raftlog.contrib.feed.reader import Change, ChangedRow, FeedReset
from tests.contrib.feed.models import MODELS, Article, Page
from tests.recipes import recipe

LABELS = {model._meta.label_lower: model for model in MODELS}


class User:
    """A member of the staff with these permissions."""

    is_active = is_staff = is_authenticated = True

    def __init__(self, *permissions):
        self.permissions = permissions

    def has_perm(self, name):
        return name in self.permissions


READER = User("tests_feed.view_article")


@pytest.fixture(autouse=True)
def _models(monkeypatch):
    monkeypatch.setattr(channels, "apps", SimpleNamespace(get_model=LABELS.__getitem__))


async def connected(user=READER, consumer=ChangesConsumer):
    browser = WebsocketCommunicator(consumer.as_asgi(), "/changes/")
    browser.scope["user"] = user
    assert (await browser.connect())[0]
    return browser


async def subscribed(since=None, **options):
    browser = await connected(**options)
    await browser.send_json_to({"subscribe": ["tests_feed.article"], "since": since})
    answer = await browser.receive_json_from(5)
    assert (answer["type"], answer["models"]) == ("subscribed", ["tests_feed.article"])
    return browser, answer["index"]


async def code_of(browser):
    """The code with which the server closes the connection."""
    while (message := await browser.receive_output(5))["type"] != "websocket.close":
        pass
    return message["code"]


create = sync_to_async(Article.objects.create)


def test_the_consumer_does_not_depend_on_the_channel_layer_of_the_project(node, settings):
    settings.CHANNEL_LAYERS = {"default": {"BACKEND": "a.layer.that.Fails"}}

    async def main():
        browser, _ = await subscribed()
        await create(title="ale")
        assert (await browser.receive_json_from(5))["type"] == "change"
        await browser.disconnect()

    async_to_sync(main)()


def test_a_browser_gets_the_changes_of_its_models(node):
    async def main():
        browser, index = await subscribed()
        article = await create(title="ale")
        await sync_to_async(Page.objects.create)(slug="not asked for")
        await sync_to_async(Article.objects.filter(pk=article.pk).update)(views=3)
        first, second = [await browser.receive_json_from(5) for _ in range(2)]
        row = {"model": "tests_feed.article", "operation": "insert", "pk": article.pk, "columns": []}
        assert (first["type"], first["rows"]) == ("change", [row])
        assert index < first["index"] < second["index"]
        assert second["rows"] == [{**row, "operation": "update", "columns": ["views"]}]
        await browser.disconnect()
        # The browser comes back, and names the last index that it has seen.
        again, index = await subscribed(since=first["index"])
        assert index == first["index"]
        assert await again.receive_json_from(5) == second
        assert await again.receive_nothing(0.1)
        await again.disconnect()
        assert not channels._broadcasts[asyncio.get_running_loop()]._queues

    async_to_sync(main)()


def test_a_subscription_waits_until_the_shared_reader_has_begun(node, monkeypatch):
    begin = channels.Broadcast._run

    async def begin_late(self, has_begun):
        await asyncio.sleep(0.2)
        await begin(self, has_begun)

    monkeypatch.setattr(channels.Broadcast, "_run", begin_late)

    async def main():
        browser, _ = await subscribed()
        article = await create(title="ale")
        assert (await browser.receive_json_from(5))["rows"][0]["pk"] == article.pk
        await browser.disconnect()

    async_to_sync(main)()


def test_a_browser_whose_changes_were_pruned_gets_a_reset(node):
    node.machine.feed.bound = 1

    async def main():
        for number in range(5):
            node.machine.feed._prune_at = 0
            await create(title=str(number))
        browser, index = await subscribed(since=1)
        assert index == 1
        assert await browser.receive_json_from(5) == {"type": "reset", "index": node.machine.last_applied}
        await create(title="new")
        assert (await browser.receive_json_from(5))["type"] == "change"
        await browser.disconnect()

    async_to_sync(main)()


@pytest.mark.parametrize(
    ("user", "code"),
    [
        (AnonymousUser(), channels.ANONYMOUS),
        (None, channels.ANONYMOUS),
        (User("tests_feed.view_page"), channels.FORBIDDEN),
    ],
)
def test_a_user_without_permission_for_a_model_is_refused(node, user, code):
    async def main():
        browser = await connected(user)
        await browser.send_json_to({"subscribe": ["tests_feed.article"]})
        assert await code_of(browser) == code

    async_to_sync(main)()


def test_a_model_whose_keys_are_secret_is_refused_by_default():
    def model(name, **fields):
        meta = type("Meta", (), {"app_label": "tests"})
        return type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **fields})

    with isolate_apps("tests"):
        token = model("Token", key=models.TextField(primary_key=True))
        device = model("Device", login=models.OneToOneField(token, models.CASCADE, primary_key=True))
        member = model("Member", password=models.TextField())
    scope = {"user": User("tests.view_token", "tests.view_device", "tests.view_member")}
    assert [ChangesConsumer().can_subscribe(scope, each) for each in (token, device, member)] == [False, False, True]


def test_a_project_can_decide_who_may_subscribe(node):
    class Everyone(ChangesConsumer):
        def can_subscribe(self, scope, model):
            return model is Article

    async def main():
        browser, _ = await subscribed(user=User(), consumer=Everyone)
        await browser.disconnect()

    async_to_sync(main)()


@pytest.mark.parametrize(
    "text",
    [
        "no JSON",
        "[]",
        "{}",
        '{"subscribe": []}',
        '{"subscribe": "tests_feed.article"}',
        '{"subscribe": ["tests_feed.article"], "since": "1"}',
        '{"subscribe": ["tests_feed.article"], "since": -1}',
        '{"subscribe": ["tests_feed.article"], "since": true}',
        json.dumps({"subscribe": ["tests_feed.article"], "filler": "x" * channels.MAX_MESSAGE}),
        "[" * 10_000,
    ],
)
def test_an_invalid_subscription_is_refused(text):
    async def main():
        browser = await connected()
        await browser.send_to(text_data=text)
        assert await code_of(browser) == channels.BAD_MESSAGE

    async_to_sync(main)()


def test_a_second_subscription_on_a_connection_is_refused(node):
    async def main():
        browser, _ = await subscribed()
        await browser.send_json_to({"subscribe": ["tests_feed.article"]})
        assert await code_of(browser) == channels.BAD_MESSAGE
        await browser.disconnect()

    async_to_sync(main)()


def test_only_the_connection_of_a_browser_that_does_not_read_is_closed(node):
    """The slow browser's queue fills. Its next subscription names `since`, and gets the changes that it has missed."""

    class Slow(ChangesConsumer):
        queue_limit = 2

        async def send(self, text_data):
            if json.loads(text_data)["type"] == "change":
                await self.scope["gate"].wait()
            await super().send(text_data)

    async def main():
        browser = WebsocketCommunicator(Slow.as_asgi(), "/changes/")
        gate = asyncio.Event()
        browser.scope |= {"user": READER, "gate": gate}
        await browser.connect()
        await browser.send_json_to({"subscribe": ["tests_feed.article"]})
        await browser.receive_json_from(5)
        quick, _ = await subscribed()
        for number in range(8):
            await create(title=str(number))
        expected = [await quick.receive_json_from(5) for _ in range(8)]
        gate.set()
        first = await browser.receive_json_from(5)
        assert first == expected[0]
        assert await code_of(browser) == channels.TOO_SLOW
        await browser.disconnect()
        again, _ = await subscribed(since=first["index"])
        assert [await again.receive_json_from(5) for _ in range(7)] == expected[1:]
        await quick.disconnect()
        await again.disconnect()

    async_to_sync(main)()


def test_a_host_without_a_feed_closes_the_connection(node, settings):
    settings.RAFTLOG = {**getattr(settings, "RAFTLOG", {}), "CHANGE_FEED_ENTRIES": 0}

    async def main():
        browser = await connected()
        await browser.send_json_to({"subscribe": ["tests_feed.article"]})
        assert await code_of(browser) == channels.NO_FEED

    async_to_sync(main)()


@pytest.fixture
def public():
    """The documentation's consumer for a public page."""
    names = {"ChangesConsumer": ChangesConsumer, "Article": Article}
    exec(recipe("docs/howto/changes.md", "consumer"), names)
    return names["Changes"]


async def refusal(labels, **options):
    """The message with which the server closes a connection that subscribes to these models."""
    browser = await connected(**options)
    await browser.send_json_to({"subscribe": labels})
    message = await browser.receive_output(5)
    await browser.disconnect()
    return message["code"], message["reason"]


@pytest.mark.parametrize("user", [AnonymousUser(), None], ids=["anonymous", "no middleware"])
def test_an_anonymous_visitor_follows_only_the_models_that_the_project_opens(node, public, user):
    async def main():
        browser, _ = await subscribed(user=user, consumer=public)
        await sync_to_async(Page.objects.create)(slug="private")
        article = await create(title="ale")
        row = {"model": "tests_feed.article", "operation": "insert", "pk": article.pk, "columns": []}
        assert (await browser.receive_json_from(5))["rows"] == [row]
        await browser.disconnect()
        code, _ = await refusal(["tests_feed.article", "tests_feed.page"], user=user, consumer=public)
        assert code == channels.ANONYMOUS

    async_to_sync(main)()


def test_an_anonymous_visitor_does_not_learn_which_models_exist(node):
    async def main():
        for label in ("tests_feed.page", "tests_feed.missing"):
            assert await refusal([label], user=AnonymousUser()) == (channels.ANONYMOUS, "sign in first")
        code, reason = await refusal(["tests_feed.missing"])
        assert code == channels.BAD_MESSAGE
        assert "there is no model 'tests_feed.missing'" in reason

    async_to_sync(main)()


def test_a_refused_connection_cannot_subscribe_again(node, public):
    async def main():
        browser = await connected(AnonymousUser(), public)
        await browser.send_json_to({"subscribe": ["tests_feed.page"]})
        await browser.send_json_to({"subscribe": ["tests_feed.article"]})
        assert await code_of(browser) == channels.ANONYMOUS
        assert await browser.receive_nothing(0.2)
        await browser.disconnect()

    async_to_sync(main)()


def test_a_connection_that_does_not_subscribe_is_closed(node, monkeypatch):
    monkeypatch.setattr(ChangesConsumer, "subscribe_timeout", 0.3)

    async def main():
        browser, _ = await subscribed()
        silent = await connected(AnonymousUser())
        assert await code_of(silent) == channels.TIMED_OUT
        await create(title="ale")
        assert (await browser.receive_json_from(5))["type"] == "change"
        await browser.disconnect()
        await silent.disconnect()

    async_to_sync(main)()


def test_a_browser_that_returns_while_the_database_is_unavailable_misses_no_change(node, monkeypatch):
    async def main():
        quick, index = await subscribed()
        article = await create(title="ale")
        expected = await quick.receive_json_from(5)
        read = reading.read_feed
        failures = iter([True])

        def unavailable_once(connection, after, limit):
            if after == index and next(failures, False):
                raise OperationalError("it is being replaced")
            return read(connection, after, limit)

        monkeypatch.setattr(reading, "read_feed", unavailable_once)
        again, _ = await subscribed(since=index)
        assert await again.receive_json_from(5) == expected
        assert expected["rows"][0]["pk"] == article.pk
        await quick.disconnect()
        await again.disconnect()

    async_to_sync(main)()


def test_a_browser_gets_a_reset_when_the_log_goes_back(node):
    """After `raft restore` or `raft recover`, a browser may have seen higher indexes than the log has."""

    async def main():
        browser, index = await subscribed()
        assert index > 2
        broadcast = channels._broadcasts[asyncio.get_running_loop()]
        broadcast._put(FeedReset(1))
        assert await browser.receive_json_from(5) == {"type": "reset", "index": 1}
        broadcast._put(Change(2, (ChangedRow(Article._meta.db_table, "insert", (7,)),), entry_index=2))
        assert (await browser.receive_json_from(5))["index"] == 2
        await browser.disconnect()

    async_to_sync(main)()


def test_a_browser_that_returns_after_a_restore_gets_a_reset_and_the_new_changes(node):
    """The site's processes have been restarted, so only the browser remembers the longer log."""

    async def main():
        browser, _ = await subscribed(since=1_000)
        assert await browser.receive_json_from(5) == {"type": "reset", "index": node.machine.last_applied}
        article = await create(title="ale")
        assert (await browser.receive_json_from(5))["rows"][0]["pk"] == article.pk
        await browser.disconnect()

    async_to_sync(main)()


@pytest.mark.parametrize(
    ("key", "sent"),
    [
        ((IPv4Address("10.0.0.1"),), "10.0.0.1"),  # a custom field may return any type
        ((2**53 + 1,), "9007199254740993"),
        ((7, b"\xff", datetime(2026, 3, 1, 0, 0, 0, 1, UTC)), [7, "ff", "2026-03-01T00:00:00.000001+00:00"]),
    ],
)
def test_a_browser_gets_the_whole_key_of_any_field(node, key, sent):
    async def main():
        browser, index = await subscribed()
        broadcast = channels._broadcasts[asyncio.get_running_loop()]
        broadcast._put(Change(index + 1, (ChangedRow(Article._meta.db_table, "insert", key),), entry_index=index + 1))
        assert (await browser.receive_json_from(5))["rows"][0]["pk"] == sent
        await browser.disconnect()

    async_to_sync(main)()


def test_each_row_is_encoded_once_and_reaches_only_the_browsers_of_its_model(node, monkeypatch):
    encoded = []
    monkeypatch.setattr(messages, "_for_browser", lambda key: encoded.append(key) or key)
    article, page = Article._meta.label_lower, Page._meta.label_lower
    written = [(article, 1), (article, 2), (page, 3), (article, 4)]
    rows = tuple(ChangedRow(LABELS[label]._meta.db_table, "insert", (key,)) for label, key in written)
    subscriptions = [[article], [page], [article, page], [page, article]] * 2

    async def main():
        browsers = []
        for labels in subscriptions:
            browsers.append(await connected(User(*(label.replace(".", ".view_") for label in labels))))
            await browsers[-1].send_json_to({"subscribe": labels})
            index = (await browsers[-1].receive_json_from(5))["index"] + 1000
        channels._broadcasts[asyncio.get_running_loop()]._put(Change(index, rows, entry_index=index))
        for browser, labels in zip(browsers, subscriptions, strict=True):
            received = [(row["model"], row["pk"]) for row in (await browser.receive_json_from(5))["rows"]]
            assert received == [(label, key) for label, key in written if label in labels]
            await browser.disconnect()

    async_to_sync(main)()
    assert sorted(encoded) == [1, 2, 3, 4]


def test_models_that_share_a_table_each_keep_their_label():
    message = messages.Message(Change(1, (ChangedRow("shared", "insert", (7,)),), entry_index=1))
    for model in (Article, Page):
        (row,) = json.loads(message.text_for({"shared": model}))["rows"]
        assert row["model"] == model._meta.label_lower


def test_a_change_takes_no_place_in_the_queue_of_a_browser_that_follows_other_models(node):
    async def main():
        broadcast, queue = channels.Broadcast(), asyncio.Queue(1)
        await broadcast.join(queue, {"followed": Article})
        for index, table in enumerate(["other", "followed", "other"]):
            broadcast._put(Change(index, (ChangedRow(table, "insert", (7,)),), entry_index=index))
        assert broadcast.has(queue)
        assert queue.get_nowait().tables == ("followed",)
        broadcast.leave(queue)

    async_to_sync(main)()
