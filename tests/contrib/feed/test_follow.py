"""Readers in threads and in event loops wait for changes."""

import asyncio
import threading
from functools import partial
from itertools import islice
from unittest.mock import Mock

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connections

from raftlog.apply.metadata.applied import read_applied
from raftlog.contrib.feed import FeedProgress, changes, follow_changes, signals
from raftlog.contrib.feed import follow as following
from raftlog.contrib.feed import reader as reading
from raftlog.contrib.feed.components import SignalSender, components
from raftlog.exceptions.apply import ChangeFeedOff
from raftlog.utils import clock
from tests.contrib.feed.commands import publish
from tests.contrib.feed.models import Article, Page
from tests.waiting import wait_until


def in_a_thread(function):
    """Start the function in a thread. Returns a function that waits for the thread and returns the result."""
    results = []

    def main():
        try:
            results.append(function())
        finally:
            connections.close_all()

    thread = threading.Thread(target=main)
    thread.start()

    def result():
        thread.join(10)
        assert results, "it has not ended, or failed"
        return results[0]

    return result


def test_a_waiting_reader_gets_the_next_change(node):
    feed = changes(timeout=10)
    result = in_a_thread(lambda: next(feed))
    article = Article.objects.create(title="ale")
    assert result().rows[0].pk == article.pk


def test_an_iteration_ends_after_its_timeout_without_a_change(node):
    began = clock.monotonic()
    assert list(changes(timeout=0.1)) == []
    assert 0.1 <= clock.monotonic() - began < 5


def test_a_reader_of_other_tables_gets_progress(node):
    feed = changes(models=[Page], timeout=5, progress=0.02)
    for title in ("ale", "beer"):
        Article.objects.create(title=title)
        written = read_applied(connections["default"]).index
        while (received := next(feed)).index < written:
            assert isinstance(received, FeedProgress)
        assert received == FeedProgress(feed.index)
    # FeedProgress is not a change: the iteration still ends after its timeout.
    assert set(changes(feed.index, models=[Page], timeout=0.1, progress=0.02)) >= {FeedProgress(feed.index)}


def test_asynchronous_readers_wait_without_a_thread_each(node):
    start = node.machine.last_applied

    async def read(feed):
        return [change async for change in feed]

    async def main():
        before = threading.active_count()
        readers = [asyncio.create_task(read(changes(start, timeout=1.0))) for _ in range(50)]
        await asyncio.sleep(0.1)
        more = threading.active_count() - before
        await sync_to_async(Article.objects.create)(title="ale")
        found = await asyncio.gather(*readers)
        return more, found

    more, found = async_to_sync(main)()
    assert more < 10  # for 50 readers
    assert [len(each) for each in found] == [1] * 50


def test_an_asynchronous_reader_without_an_index_begins_when_it_is_first_awaited(node):
    Article.objects.create(title="ale")

    async def main():
        feed = changes(timeout=0)
        return [change async for change in feed], feed.index

    assert async_to_sync(main)() == ([], node.machine.last_applied)


def test_a_reader_begins_once_the_database_is_there(node, monkeypatch, caplog):
    """A process may start before the node has made the database."""
    with monkeypatch.context() as patched:
        patched.setattr(reading, "read_feed", lambda *arguments: connections["default"].cursor().execute("SELECT x"))
        feed = changes(timeout=0)
        assert list(feed) == []
    assert feed.index is None
    assert "cannot be read" in caplog.text
    assert list(feed) == []
    assert feed.index == node.machine.last_applied


@pytest.fixture
def received(monkeypatch):
    """The signals. The thread that sends them ends after half a second without a change."""
    monkeypatch.setattr(following, "changes", partial(changes, timeout=0.5))
    found = []

    def receive(sender, **arguments):
        found.append((sender, arguments))
        raise ValueError("a receiver's mistake harms nobody")

    def reset(sender, index, **arguments):
        found.append(("reset", index))

    signals.rows_changed.connect(receive)
    signals.changes_reset.connect(reset)
    yield found
    signals.rows_changed.disconnect(receive)
    signals.changes_reset.disconnect(reset)
    if following._thread is not None:
        following._thread.join(10)


def test_signals_name_the_rows_and_whether_this_process_changed_them(node, received, monkeypatch):
    follow_changes()
    thread = following._thread
    follow_changes()
    assert following._thread is thread
    Article.objects.bulk_create([Article(title="ale"), Article(title="beer")])
    publish.propose(title="cider")
    wait_until(lambda: len(received) >= 2)
    (sender, first), (_, second) = received[:2]
    assert sender is first["model"] is Article
    expected = {"table": "tests_feed_article", "operation": "insert", "columns": (), "command": "", "from_here": True}
    assert expected.items() <= first.items()
    assert first["keys"] == list(Article.objects.exclude(title="cider").values_list("pk", flat=True).order_by("pk"))
    assert (second["command"], second["from_here"]) == (publish.name, True)  # the worker is a thread of this process
    # After a fork, a process has a new session. Changes of another session are not `from_here`.
    thread.join(10)
    monkeypatch.setattr("raftlog.contrib.feed.reader.is_own_session", lambda session: False)
    del received[:]
    follow_changes(first["index"] - 1)
    wait_until(lambda: received)
    assert received[0][1] == {**first, "from_here": False}


def test_a_follower_sends_changes_reset_after_missed_changes(node, received):
    node.machine.feed.bound = 1
    for number in range(20):
        Article.objects.create(title=str(number))
    node.machine.feed._prune_at = 0
    Article.objects.create(title="last")
    follow_changes(1)
    wait_until(lambda: received)
    assert received == [("reset", node.machine.last_applied)]


def test_a_follower_that_begins_late_sends_changes_reset(node, received, monkeypatch):
    """The process may cache a row once the database is readable, and the row may change before the feed begins."""
    with monkeypatch.context() as patched:
        patched.setattr(reading, "read_feed", lambda *arguments: connections["default"].cursor().execute("SELECT x"))
        follow_changes()
        Article.objects.create(title="ale")
    wait_until(lambda: received, timeout=10)
    assert received == [("reset", node.machine.last_applied)]


def test_a_follower_continues_after_a_long_time_without_the_feed(node, received, monkeypatch):
    """An installed snapshot has no feed until the node begins one, and the node may be down meanwhile."""
    monkeypatch.setattr(following, "changes", changes)
    monkeypatch.setattr(reading, "FEED_TIMEOUT", -1)
    read, is_missed = reading.read_feed, threading.Event()

    def without_feed(*arguments):
        is_missed.set()
        return read(*arguments)._replace(began_after=None, entries=[])

    follow_changes()
    try:
        with monkeypatch.context() as patched:
            patched.setattr(reading, "read_feed", without_feed)
            assert is_missed.wait(10)
        article = Article.objects.create(title="ale")
        wait_until(lambda: received, timeout=5)
    finally:
        following.stop_following()
    assert [arguments["keys"] for _, arguments in received] == [[article.pk]]


@pytest.mark.parametrize("signal", [signals.rows_changed, signals.changes_reset])
def test_the_node_notices_a_receiver_that_names_its_sender(signal):
    def receive(**arguments):
        pass

    signal.connect(receive, sender=Article)
    assert following.has_receivers()
    signal.disconnect(receive, sender=Article)
    assert not following.has_receivers()


def test_a_reader_polls_less_often_while_nothing_changes(node, monkeypatch):
    read, times = reading.read_feed, []
    monkeypatch.setattr(reading, "read_feed", lambda *arguments: times.append(1) or read(*arguments))
    assert list(changes(timeout=1)) == []
    assert len(times) < 25


def test_progress_that_is_always_due_keeps_neither_changes_nor_the_end_away(node):
    feed = changes(models=[Article], timeout=0, progress=0)
    Article.objects.create(title="ale")
    values = list(islice(feed, 10))
    assert sum(isinstance(value, reading.Change) for value in values) == 1
    assert len(values) < 10


def test_two_callers_at_once_start_one_thread(monkeypatch):
    both, end = threading.Barrier(2), threading.Event()
    monkeypatch.setattr(following, "_thread", None)
    monkeypatch.setattr(following, "changes", lambda since: both.wait(10))
    monkeypatch.setattr(following, "_send_all", lambda feed: end.wait(10))
    before = set(threading.enumerate())
    for result in [in_a_thread(follow_changes) for _ in range(2)]:
        result()
    started = set(threading.enumerate()) - before
    end.set()
    assert started == {following._thread}


def test_a_follower_continues_with_a_reset_after_an_unforeseen_error(node, received, monkeypatch):
    monkeypatch.setattr(following, "changes", changes)
    monkeypatch.setattr("raftlog.utils.job_failures.FIRST_PAUSE", 0)
    sender = SignalSender("a", print)
    follow_changes()
    try:
        with monkeypatch.context() as patched:
            patched.setattr(following, "send_signals", lambda change: 1 / 0)
            Article.objects.create(title="ale")
            wait_until(lambda: received)
        assert received[0][0] == "reset"
        assert "ZeroDivisionError" in sender.failure_warnings()[0].text
        article = Article.objects.create(title="beer")
        wait_until(lambda: not sender.failure_warnings())
    finally:
        following.stop_following()
    assert received[-1][1]["keys"] == [article.pk]


def test_the_node_tries_again_to_start_its_follower(received, monkeypatch):
    monkeypatch.setattr("raftlog.utils.job_failures.FIRST_PAUSE", 0)
    errors = [KeyError("unforeseen")] * 2
    has_started = threading.Event()

    def start_or_fail():
        if errors:
            raise errors.pop()
        has_started.set()

    monkeypatch.setattr(following, "follow_changes", start_or_fail)
    sender = SignalSender("a", print)
    sender.isolate()
    sender.start()
    sender.on_serving()
    assert has_started.wait(60)
    sender.ask_to_stop()
    assert sender.join(60) == []
    assert sender.failure_warnings() == []


def test_a_node_with_receivers_does_not_start_without_the_feed(received):
    context = Mock(is_dedicated=True, settings=Mock(change_feed_entries=0))
    with pytest.raises(ChangeFeedOff, match="CHANGE_FEED_ENTRIES"):
        list(components(context))
    context.is_dedicated = False  # such a process sends no signals
    assert list(components(context))
