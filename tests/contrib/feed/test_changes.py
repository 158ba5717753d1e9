"""The change feed describes each kind of entry, on SQLite and on PostgreSQL."""

import uuid

import pytest
from django.db import IntegrityError, connection, models, transaction

from raftlog.apply.metadata import changes as stored
from raftlog.client.waits import Reporter
from raftlog.commands.decorator import command
from raftlog.commands.running import group
from raftlog.contrib.feed import Change, ChangedRow, FeedReset, changes
from raftlog.exceptions import InsideTransaction
from raftlog.exceptions.apply import ChangeFeedOff
from tests.commands.caller import Caller
from tests.contrib.feed.commands import ARTICLE, publish
from tests.contrib.feed.models import Article, Page, Vote


@command
def publish_and_fail(*, title: str) -> None:
    Article.objects.create(title=title)
    Article.objects.create(title=title)


def changes_after(since, **options):
    """All that the feed holds after an index, without waiting for more."""
    return list(changes(since, timeout=0, **options))


def rows(since, **options):
    return [row for change in changes_after(since, **options) for row in change.rows]


def test_a_transaction_is_one_change_with_keys_and_changed_columns(any_node):
    start = any_node.machine.last_applied
    article = Article.objects.create(title="ale", views=1)
    [change] = changes_after(start)
    index = any_node.machine.last_applied
    assert change == Change(index, (ChangedRow(ARTICLE, "insert", (article.pk,)),), "", True, index)
    assert (change.rows[0].pk, change.rows[0].model) == (article.pk, Article)
    with transaction.atomic():
        Article.objects.filter(pk=article.pk).update(views=5)
        other = Article.objects.create(title="beer")
    [change] = changes_after(change.index)
    assert change.rows == (
        ChangedRow(ARTICLE, "update", (article.pk,), ("views",)),
        ChangedRow(ARTICLE, "insert", (other.pk,)),
    )
    key = article.pk
    article.delete()
    assert rows(change.index) == [ChangedRow(ARTICLE, "delete", (key,))]
    assert Article.objects.get(pk=changes_after(start)[1].rows[1].pk) == other


def test_the_change_of_a_command_has_the_commands_name(any_node):
    start = any_node.machine.last_applied
    key = publish.propose(title="ale", views=3)
    [change] = changes_after(start)
    assert (change.command, change.from_here) == (publish.name, True)  # the worker is a thread of this process
    assert ChangedRow(ARTICLE, "insert", (key,)) in change.rows
    with transaction.atomic():
        publish(title="beer", views=3)
    [of_transaction] = changes_after(change.index)
    assert [(row.operation, row.columns) for row in change.rows] == [
        (row.operation, row.columns) for row in of_transaction.rows
    ]
    publish.propose(title="ale", views=3)
    with pytest.raises(IntegrityError):
        publish_and_fail.propose(title="stout")
    assert changes_after(of_transaction.index) == []


def test_each_call_of_a_group_is_a_change_and_a_reader_that_resumes_between_them_misses_none(any_node, monkeypatch):
    monkeypatch.setattr(group, "GROUP_TIME", 60)
    caller = Caller(any_node)
    start = any_node.machine.last_applied
    calls = [(publish, "ale"), (publish_and_fail, "stout"), (publish, "beer")]
    ale, _, beer = caller.together(*(caller.call(function, title=title) for function, title in calls))
    first, second = changes_after(start)
    assert [(change.command, {row.pk for row in change.rows}) for change in (first, second)] == [
        (publish.name, {ale}),
        (publish.name, {beer}),
    ]
    assert first.entry_index == second.entry_index == second.index
    assert second in changes_after(first.index)
    assert changes_after(second.index) == []


def test_an_update_with_the_same_values_makes_no_change(any_node):
    article = Article.objects.create(title="ale", views=1)
    start = any_node.machine.last_applied
    article.save()
    Article.objects.update(views=models.F("views"))
    assert changes_after(start) == []


def test_keys_have_the_types_of_the_model_fields(any_node):
    start = any_node.machine.last_applied
    page = Page.objects.create(slug="home")
    vote = Vote.objects.create(article_id=7, voter="ann")
    Vote.objects.filter(pk=vote.pk).update(stars=2)
    found = rows(start)
    assert [row.pk for row in found] == [page.pk, (7, "ann"), (7, "ann")]
    assert isinstance(found[0].pk, uuid.UUID)
    assert Page.objects.get(pk=found[0].pk) == page
    assert Vote.objects.get(pk=found[1].pk).stars == 2


def test_a_changed_primary_key_is_a_delete_and_an_insert(any_node):
    article = Article.objects.create(title="ale")
    start = any_node.machine.last_applied
    Article.objects.filter(pk=article.pk).update(id=article.pk + 500)
    assert rows(start) == [
        ChangedRow(ARTICLE, "delete", (article.pk,)),
        ChangedRow(ARTICLE, "insert", (article.pk + 500,)),
    ]


def test_a_schema_change_names_the_tables_that_it_renames_or_alters(any_node):
    start = any_node.machine.last_applied
    with connection.schema_editor() as editor:
        editor.alter_db_table(Vote, "tests_feed_vote", "tests_feed_opinion")
    assert {(row.table, row.operation, row.key) for row in rows(start)} == {
        ("tests_feed_vote", "schema", ()),
        ("tests_feed_opinion", "schema", ()),
    }
    start = any_node.machine.last_applied
    with connection.schema_editor() as editor:
        field = models.IntegerField(default=0)
        field.set_attributes_from_name("likes")
        editor.add_field(Article, field)
    assert (ARTICLE, "schema") in {(row.table, row.operation) for row in rows(start)}


def test_an_entry_with_too_many_rows_names_only_its_tables(any_node, monkeypatch):
    monkeypatch.setattr(stored, "MAX_ROWS", 10)
    start = any_node.machine.last_applied
    with transaction.atomic():
        Article.objects.bulk_create([Article(title=str(number)) for number in range(11)])
        Page.objects.create(slug="home")
    assert rows(start) == [ChangedRow(ARTICLE, "table"), ChangedRow("tests_feed_page", "table")]


def test_an_entry_with_too_long_keys_names_only_its_tables(any_node, monkeypatch):
    monkeypatch.setattr(stored, "MAX_ENTRY_BYTES", 100)
    monkeypatch.setattr(stored, "FEW_ROWS", 1)
    start = any_node.machine.last_applied
    Vote.objects.create(article_id=1, voter="x" * 20)
    assert rows(start)[0].operation == "insert"
    Vote.objects.bulk_create([Vote(article_id=2, voter=f"{number:020}") for number in range(8)])
    assert rows(start)[1:] == [ChangedRow("tests_feed_vote", "table")]


def test_a_change_of_a_table_without_a_primary_key_names_no_rows(any_node):
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE plain (a integer, b integer)")
        start = any_node.machine.last_applied
        cursor.execute("INSERT INTO plain VALUES (1, 2), (3, 4)")
    assert rows(start) == [ChangedRow("plain", "table")]
    assert rows(start)[0].model is None


def test_a_reader_of_one_table_skips_the_changes_of_others(node):
    start = node.machine.last_applied
    Article.objects.create(title="ale")
    page = Page.objects.create(slug="home")
    Article.objects.create(title="beer")
    feed = changes(start, models=[Page], timeout=0)
    assert [change.rows[0].pk for change in feed] == [page.pk]
    assert feed.index == node.machine.last_applied
    assert rows(start, tables=["tests_feed_page"]) == rows(start, models=[Page])


def test_since_zero_begins_with_the_first_entry(node):
    operations = [row.operation for row in rows(0)]
    assert "schema" in operations
    assert not any(isinstance(each, FeedReset) for each in changes_after(0))


def test_a_position_of_a_cluster_that_began_later_gives_a_reset(node):
    """The restore was a mistake, and the old cluster continues."""
    Article.objects.create(title="ale")
    node.settle()
    assert changes_after(1_800_000_000_000_000) == [FeedReset(node.machine.last_applied)]


def test_the_feed_is_not_read_inside_a_transaction(node):
    feed = changes(0)
    with transaction.atomic(), pytest.raises(InsideTransaction, match="outside atomic"):
        next(feed)


def test_a_feed_that_is_switched_off_is_refused(node, settings):
    settings.RAFTLOG = {**getattr(settings, "RAFTLOG", {}), "CHANGE_FEED_ENTRIES": 0}
    with pytest.raises(ChangeFeedOff, match="CHANGE_FEED_ENTRIES"):
        changes()


def test_the_node_is_told_that_the_feed_is_being_read(node, monkeypatch):
    reports, reporter = [], Reporter()
    reporter.send = lambda report: reports.append(report) or {}
    monkeypatch.setattr("raftlog.contrib.feed.reader.reporter", reporter)
    changes_after(0)
    reporter.report()
    assert [each.has_read_feed for each in reports] == [True]
