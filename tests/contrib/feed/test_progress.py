"""A FeedProgress is yielded only after a fresh read, and the guide's loops outlast an outage."""

import asyncio
import io
import math
import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.management import BaseCommand
from django.db import OperationalError

import raftlog
from raftlog.client.node_log import NodeLog
from raftlog.contrib.feed import Change, FeedProgress, changes
from raftlog.contrib.feed import reader as reading
from raftlog.exceptions import ReadNotConfirmed
from tests.contrib.feed.models import Article
from tests.recipes import recipe


@async_to_sync
async def next_asynchronously(feed):
    return await anext(feed)


@pytest.mark.parametrize("take", [next, next_asynchronously], ids=["for", "async for"])
def test_without_a_node_the_feed_delivers_local_changes_and_then_raises(node, take):
    feed = changes(progress=0)
    Article.objects.create(title="ale")
    node.unavailable = True
    assert isinstance(take(feed), Change)
    with pytest.raises(ReadNotConfirmed):
        take(feed)
    node.unavailable = False
    assert take(feed) == FeedProgress(feed.index)
    node.unavailable = True
    with raftlog.max_staleness(math.inf), pytest.raises(ReadNotConfirmed):
        take(feed)


def test_a_change_that_the_fresh_read_has_waited_for_comes_first(node, monkeypatch):
    feed = changes(progress=0)
    monkeypatch.setattr(NodeLog, "read_index", lambda log: Article.objects.create(title="ale"))
    assert isinstance(next(feed), Change)


def test_an_unreadable_database_yields_no_progress(node, monkeypatch):
    def fail(*arguments):
        raise OperationalError("the server is down")

    feed = changes(progress=0, timeout=0.05)
    monkeypatch.setattr(reading, "read_feed", fail)
    assert list(feed) == []


def test_a_database_that_stays_unreadable_raises_once_progress_is_due(node, monkeypatch):
    def fail(*arguments):
        raise OperationalError("the server is down")

    feed, quiet = changes(progress=0, timeout=1), changes(timeout=0.3)
    feed.settings = quiet.settings = replace(feed.settings, proposal_timeout=0.1)
    with monkeypatch.context() as outage:
        outage.setattr(reading, "read_feed", fail)
        assert list(quiet) == []
        with pytest.raises(ReadNotConfirmed, match="the server is down"):
            next(feed)
    assert isinstance(next(feed), FeedProgress)


def test_waiting_for_a_leader_does_not_block_other_synchronous_code(node, monkeypatch):
    feed, read = changes(progress=0), node.read
    is_waiting, is_elected = threading.Event(), threading.Event()

    def read_after_election(*arguments, **options):
        is_waiting.set()
        assert is_elected.wait(10)
        read(*arguments, **options)

    async def main():
        value = asyncio.ensure_future(anext(feed))
        assert await asyncio.to_thread(is_waiting.wait, 10)
        await sync_to_async(is_elected.set)()
        return await value

    monkeypatch.setattr(node, "read", read_after_election)
    assert isinstance(async_to_sync(main)(), FeedProgress)


class Finished(Exception):
    """Ends a recipe's endless loop."""


@pytest.mark.parametrize("name", ["loop", "search-index"])
def test_a_recipe_continues_after_an_outage(node, name):
    start, handled = node.machine.last_applied, []

    def end_outage(seconds):
        node.unavailable = False
        Article.objects.create(title="ale")

    def save(index):
        raise Finished

    index = SimpleNamespace(saved_position=lambda: start, put=handled.extend, remove=list, save_position=save)
    names = {"time": SimpleNamespace(sleep=end_outage), "BaseCommand": BaseCommand}
    names |= {"Article": Article, "index": index, "load_index": index.saved_position, "save_index": save}
    names["update"] = lambda operation, pk: handled.append(pk)
    code = recipe("docs/howto/changes.md", name).replace("progress=60", "progress=0").replace("import time", "")
    if name == "search-index":
        code += "\nCommand(stderr=errors).handle()"
    node.unavailable = True
    with pytest.raises(Finished):
        exec(code, names | {"errors": io.StringIO()})
    assert len(handled) == 1
