"""The feed finds the model of a changed row, and gives the row's key as the ORM does."""

from types import SimpleNamespace

import pytest
from django.db import connection, models

import raftlog
from raftlog.feed import changes as reading
from raftlog.feed.changes import models_by_table
from tests.feed.models import Article


@pytest.fixture
def install(monkeypatch):
    """A function that makes its arguments the project's models."""

    def install(*installed):
        monkeypatch.setattr(reading, "apps", SimpleNamespace(get_models=lambda include_auto_created: installed))
        monkeypatch.setattr(reading, "models_by_table", models_by_table.__wrapped__)

    return install


def define(name, fields=(), **options):
    meta = type("Meta", (), {"app_label": "tests_feed", **options})
    return type(name, (models.Model,), {"__module__": __name__, "Meta": meta, **dict(fields)})


def sql(*statements):
    with connection.cursor() as cursor:
        for statement in statements:
            cursor.execute(statement)


def create_table(model):
    with connection.schema_editor() as editor:
        editor.create_model(model)


def rows_from(write, model):
    """What a reader of the model gets while `write` runs."""
    feed = raftlog.changes(models=[model], timeout=0)
    write()
    return [(row.model, row.operation, row.pk) for change in feed for row in change.rows]


ON_BOTH = [define("Quoted", db_table='"quoted"'), define("Long", db_table="long" * 20)]
ON_POSTGRESQL = [
    define("Order", db_table='"sales"."order"'),
    define("Offer", db_table='sales"."offer'),
    define("Public", db_table='"public"."shown"'),
]
Headline = define("Headline", db_table=Article._meta.db_table, managed=False)


def test_a_model_is_found_however_it_spells_its_table(any_node, install):
    spelled = ON_BOTH
    if connection.vendor == "postgresql":
        sql("CREATE SCHEMA sales")
        spelled = ON_BOTH + ON_POSTGRESQL
    install(*spelled)
    for model in spelled:
        create_table(model)
    found = [row for model in spelled for row in rows_from(model.objects.create, model)]
    assert found == [(model, "insert", 1) for model in spelled]


def test_an_unmanaged_model_does_not_take_the_changes_of_the_tables_owner(node, install):
    install(Article, Headline)
    assert rows_from(Article.objects.create, Article) == [(Article, "insert", 1)]
