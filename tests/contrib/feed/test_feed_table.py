"""Each node has a table for the change feed. Its size is bounded, and it has no gap after `began_after`.

The node writes the feed in the same transaction as the changes.
"""

import pytest
from django.db import connection

from raftlog.apply.metadata import changes as stored
from raftlog.apply.metadata.applied import read_applied
from raftlog.contrib.feed import Change, FeedReset, changes
from raftlog.contrib.feed import reader as reading
from raftlog.exceptions.apply import ChangeFeedOff
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.snapshots import make as snapshots
from tests.apply.faults import unavailable
from tests.apply.log import CLUSTER, START, batch
from tests.contrib.feed.models import Article
from tests.snapshots.log_base import describe


def changes_after(since, **options):
    return list(changes(since, timeout=0, **options))


def restarted(node, settings, entries):
    """Restart the node with room for `entries` entries in its feed. The setting of the test's process stays."""
    before = getattr(settings, "RAFTLOG", {})
    settings.RAFTLOG = {**before, "CHANGE_FEED_ENTRIES": entries}
    node.restart()
    settings.RAFTLOG = before


def another_cluster(machine):
    servers = {"a": Server("ws://a")}
    found = Configuration("d" * 32, servers, ("a",), recovered_from=CLUSTER)
    return batch([encode_configuration(found)], machine.last_applied + 1)


def test_a_reader_whose_changes_were_pruned_gets_one_reset(any_node):
    feed = any_node.machine.feed
    feed.bound, feed._prune_at = 10, 0
    start = any_node.machine.last_applied
    for number in range(40):
        Article.objects.create(title=str(number))
    reset, *others = changes_after(start)
    assert reset == FeedReset(any_node.machine.last_applied)
    assert others == []
    Article.objects.create(title="new")
    [change] = changes_after(reset.index)
    assert isinstance(change, Change)
    with connection.cursor() as cursor:
        cursor.execute("SELECT count(*), min(last_index) FROM raftlog_change")
        count, oldest = cursor.fetchone()
    assert 5 <= count <= 12
    # A reader that has seen all pruned changes gets no reset.
    assert not [each for each in changes_after(oldest - 1) if isinstance(each, FeedReset)]


def test_the_feed_has_a_limit_in_bytes(node, monkeypatch):
    monkeypatch.setattr(stored, "MAX_FEED_BYTES", 2_000)
    for number in range(60):
        Article.objects.create(title=str(number))
    with connection.cursor() as cursor:
        cursor.execute("SELECT sum(length(changes)), count(*) FROM raftlog_change")
        size, count = cursor.fetchone()
    assert size <= 2_000
    assert count > 5
    assert isinstance(changes_after(0)[0], FeedReset)


def test_the_feed_is_written_in_the_transaction_that_applies_the_entry(node, monkeypatch):
    """The first attempt writes the feed, and is rolled back. After the second attempt, the feed has the change once."""
    start = node.machine.last_applied
    original, failures = stored.FeedWriter.write, []

    def fails_once(self, cursor, index, changes):
        original(self, cursor, index, changes)
        if changes and not failures:
            failures.append(index)
            raise unavailable()

    monkeypatch.setattr(stored.FeedWriter, "write", fails_once)
    Article.objects.create(title="ale")
    assert failures
    assert len(changes_after(start)) == 1


def test_a_reader_gets_a_reset_after_a_time_without_the_feed(any_node, settings):
    Article.objects.create(title="ale")
    saved = changes_after(0)[-1].index
    restarted(any_node, settings, 0)
    with pytest.raises(ChangeFeedOff, match="has no change feed"):
        changes_after(saved)
    Article.objects.create(title="beer")
    restarted(any_node, settings, 100)
    Article.objects.create(title="cider")
    reset, *others = changes_after(saved)
    assert isinstance(reset, FeedReset)
    assert others == []
    assert changes_after(reset.index) == []


def test_a_reader_gets_no_reset_after_an_update_with_the_same_values(any_node):
    """The UPDATE marks its table as changed, although all rows stay the same."""
    article = Article.objects.create(title="ale")
    saved = changes_after(0)[-1].index
    Article.objects.filter(pk=article.pk).update(title="ale")
    any_node.restart()
    assert changes_after(saved) == []
    other = Article.objects.create(title="beer")
    assert [row.pk for change in changes_after(saved) for row in change.rows] == [other.pk]


def test_a_reader_waits_for_the_feed_of_a_database_that_was_just_installed(node, monkeypatch):
    """The new database has no feed until the node begins one."""
    saved = changes_after(0)[-1].index
    with_feed = reading.read_feed
    lacking = [True, True]

    def without(*arguments):
        stretch = with_feed(*arguments)
        return stretch._replace(began_after=None, entries=[]) if lacking and lacking.pop() else stretch

    monkeypatch.setattr(reading, "read_feed", without)
    monkeypatch.setattr(reading, "RETRY", 0.01)
    article = Article.objects.create(title="ale")
    assert next(changes(saved, timeout=5)).rows[0].pk == article.pk
    assert not lacking
    monkeypatch.setattr(reading, "FEED_TIMEOUT", 0.03)
    lacking += [True] * 1000
    with pytest.raises(ChangeFeedOff):
        next(changes(saved, timeout=5))


def test_a_reader_misses_no_change_over_a_restart(any_node):
    Article.objects.create(title="ale")
    saved = changes_after(0)[-1].index
    any_node.restart()
    article = Article.objects.create(title="beer")
    assert [row.pk for change in changes_after(saved) for row in change.rows] == [article.pk]


def test_a_reader_gets_one_reset_after_a_snapshot_was_installed(any_node, tmp_path):
    Article.objects.create(title="ale")
    saved = changes_after(0)[-1].index
    Article.objects.create(title="beer")
    live = changes(saved, timeout=0)
    any_node.settle()
    machine = any_node.machine
    header = snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", describe)
    assert header.rows.get("raftlog_change", 0) == 0
    connection.close()
    any_node.call(lambda: snapshots.install_into(machine, tmp_path / "snapshot"))
    assert list(live) == [FeedReset(header.index)]
    assert changes_after(saved) == [FeedReset(header.index)]
    if connection.vendor == "postgresql":  # the snapshot has closed the gate
        any_node.become_primary(any_node.epoch)
    article = Article.objects.create(title="cider")
    assert [row.pk for change in changes_after(header.index) for row in change.rows] == [article.pk]
    assert [row.pk for change in live for row in change.rows] == [article.pk]


def test_a_reader_gets_a_reset_when_the_log_belongs_to_another_cluster(node):
    """After `raft recover`, the same index may belong to another entry."""
    live = changes(timeout=0)
    Article.objects.create(title="ale")
    saved = next(live).index
    node.settle()
    node.call(lambda: node.machine.apply(another_cluster(node.machine)))
    assert read_applied(connection).cluster_id == "d" * 32
    assert list(live) == changes_after(saved) == [FeedReset(START)]
    assert changes_after(START) == []


def test_every_index_from_before_a_restore_gets_a_reset_although_the_log_reuses_it(any_node):
    any_node.settle()
    any_node.call(lambda: any_node.machine.apply(another_cluster(any_node.machine)))
    first_index = any_node.machine.last_applied
    articles = [Article.objects.create(title=str(number)) for number in range(5)]
    any_node.settle()
    after_restore = changes_after(START)
    assert [change.rows[0].pk for change in after_restore] == [article.pk for article in articles]
    assert changes_after(after_restore[2].index) == after_restore[3:]
    for lost_index in range(first_index, any_node.machine.last_applied + 3):
        assert changes_after(lost_index) == [FeedReset(after_restore[-1].index)]
