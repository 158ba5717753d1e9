"""The cache recipe of docs/howto/changes.md forgets an article however it is changed."""

import sys
from types import SimpleNamespace

import pytest
from django.apps import apps
from django.core.cache import caches
from django.core.management.color import no_style
from django.db import connection, models, transaction

from raftlog.apply.metadata.changes import MAX_ROWS
from raftlog.contrib.feed import changes, follow, signals
from tests.contrib.feed import models as feed_models
from tests.contrib.feed.commands import ARTICLE, publish
from tests.contrib.feed.models import Article, Page
from tests.recipes import recipe

PAGE = "docs/howto/changes.md"
MISSING = 2  # the key of an article that does not exist at first


@pytest.fixture
def cached(any_node, settings, monkeypatch):
    """The recipe's `get_article()`, and `catch_up()`, which does what the thread of follow_changes() would."""
    names = {"CACHES": dict(settings.CACHES)}
    exec(recipe(PAGE, "settings"), names)
    settings.CACHES = names["CACHES"]
    monkeypatch.setitem(sys.modules, "shop.models", feed_models)
    # Unpickling looks the model up, and its app is not installed.
    monkeypatch.setattr(apps, "get_model", lambda label, name: apps.all_models[label][name.lower()])
    exec(recipe(PAGE, "cache"), names)
    Article.objects.create(pk=1, title="ale")
    feed = changes(timeout=0)
    yield SimpleNamespace(get_article=names["get_article"], catch_up=lambda: follow._send_all(feed))
    signals.rows_changed.disconnect(names["forget_articles"], sender=Article)
    signals.changes_reset.disconnect(names["forget_all_articles"])
    caches["articles"].clear()


def values(get_article):
    return [(article.title, article.views) if (article := get_article(pk)) else None for pk in (1, MISSING)]


def stored():
    return values(lambda pk: Article.objects.filter(pk=pk).first())


def sql(text):
    with connection.cursor() as cursor:
        cursor.execute(text)


def create_many():
    Article.objects.bulk_create(Article(pk=pk, title=str(pk)) for pk in range(MISSING, MISSING + MAX_ROWS + 1))


def migrate():
    """Replace a column, which changes its values although no statement writes a row."""
    sql(f"ALTER TABLE {ARTICLE} DROP COLUMN views")
    sql(f"ALTER TABLE {ARTICLE} ADD COLUMN views integer NOT NULL DEFAULT 7")


def upsert():
    new = [Article(pk=1, title="ale", views=8)]
    Article.objects.bulk_create(new, update_conflicts=True, unique_fields=["id"], update_fields=["views"])


# Each step changes one of the two articles.
STEPS = {
    "save()": lambda: Article(pk=1, title="ale", views=1).save(),
    "update()": lambda: Article.objects.filter(pk=1).update(views=2),
    "bulk_update()": lambda: Article.objects.bulk_update([Article(pk=1, views=3)], ["views"]),
    "an upsert": upsert,
    "raw SQL": lambda: sql(f"UPDATE {ARTICLE} SET views = 4"),
    "a command": lambda: publish.propose(title="ale", views=5),
    "a new key": lambda: Article.objects.update(id=MISSING),
    "delete()": lambda: Article.objects.get().delete(),
    "create()": lambda: Article.objects.create(pk=1, title="beer"),
    "a migration": migrate,
    "bulk_create() of many": create_many,
    "update() of many": lambda: Article.objects.update(views=6),
    "delete() of many": lambda: Article.objects.filter(pk__gte=MISSING).delete(),
    "truncation": lambda: connection.ops.execute_sql_flush(connection.ops.sql_flush(no_style(), [ARTICLE])),
}


def test_the_cache_follows_every_kind_of_change(cached):
    for name, step in STEPS.items():
        before = values(cached.get_article)
        step()
        assert values(cached.get_article) == before != stored(), f"{name}: nothing outdated was cached"
        cached.catch_up()
        assert values(cached.get_article) == stored(), name


def test_the_cache_is_cleared_after_missed_changes(cached, any_node):
    values(cached.get_article)
    any_node.machine.feed.bound = 1
    Article.objects.update(views=1)
    for _ in range(3):
        any_node.machine.feed._prune_at = 0
        Page.objects.create()
    cached.catch_up()
    assert cached.get_article(1).views == 1


def test_other_changes_leave_an_article_in_the_cache(cached, django_assert_num_queries):
    cached.get_article(1)
    Article.objects.create(pk=MISSING, title="beer")
    Page.objects.bulk_create(Page() for _ in range(MAX_ROWS + 1))
    cached.catch_up()
    with django_assert_num_queries(0):
        assert cached.get_article(1).title == "ale"


def test_an_article_that_changes_while_it_is_loaded_does_not_stay_in_the_cache(cached, monkeypatch):
    first = models.QuerySet.first

    def load_and_change(queryset):
        article = first(queryset)
        Article.objects.update(views=1)
        cached.catch_up()
        return article

    with monkeypatch.context() as patched:
        patched.setattr(models.QuerySet, "first", load_and_change)
        assert cached.get_article(1).views == 0
    assert cached.get_article(1).views == 1


def test_a_change_that_is_rolled_back_is_not_cached(cached):
    with transaction.atomic():
        Article.objects.update(views=1)
        assert cached.get_article(1).views == 1
        transaction.set_rollback(True)
    assert cached.get_article(1).views == 0
