"""The feed finds the model of a changed row, and gives the row's key as the ORM does."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from types import SimpleNamespace

import pytest
from django.db import connection, models
from django.utils import timezone

from raftlog.apply.metadata import table_names
from raftlog.apply.metadata.table_names import models_by_table
from raftlog.contrib.feed import changes
from raftlog.contrib.feed import reader as reading
from raftlog.sql import large_statements
from tests.contrib.feed.models import Article
from tests.marks import LONG_POSTGRESQL


@pytest.fixture
def install(monkeypatch):
    """A function that makes its arguments the project's models."""

    def install(*installed):
        monkeypatch.setattr(table_names, "apps", SimpleNamespace(get_models=lambda include_auto_created: installed))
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
    feed = changes(models=[model], timeout=0)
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


@dataclass(frozen=True)
class Ticket:
    number: int


class TicketField(models.IntegerField):
    """Like the fields of packages for opaque IDs, this stores a number and returns an object."""

    def from_db_value(self, value, expression, connection):
        return Ticket(value)

    def get_prep_value(self, value):
        return value.number


KEY_FIELDS = {
    "at": models.DateTimeField(),
    "length": models.DurationField(),
    "price": models.DecimalField(max_digits=6, decimal_places=2),
    "digest": models.BinaryField(),
    "ticket": TicketField(),
}
Reading = define("Reading", {"pk": models.CompositePrimaryKey(*KEY_FIELDS), **KEY_FIELDS})
Line = define("Line", db_table="line")


@pytest.mark.parametrize("use_tz", [True, False])
def test_a_key_is_the_same_as_in_a_query(any_node, install, settings, use_tz):
    settings.USE_TZ, settings.TIME_ZONE = use_tz, "Europe/Berlin"
    install(Reading)
    create_table(Reading)
    key = (timezone.now(), timedelta(days=1, seconds=5), Decimal("1.10"), b"\x00\xff", Ticket(7))
    [(_, _, found)] = rows_from(lambda: Reading.objects.bulk_create([Reading(pk=key)]), Reading)
    assert found == Reading.objects.get().pk
    assert str(found[2]) == "1.10"  # a cache key is made from the text


def test_rows_are_not_listed_by_a_key_that_is_not_their_models(node, install):
    install(Line)
    sql("CREATE TABLE line (id integer NOT NULL, part integer NOT NULL, PRIMARY KEY (id, part))")
    assert rows_from(lambda: sql("INSERT INTO line VALUES (1, 2)"), Line) == [(Line, "table", None)]


Event = define(
    "Event", {"pk": models.CompositePrimaryKey("id", "day"), "id": models.IntegerField(), "day": models.IntegerField()}
)
EVENT = Event._meta.db_table


@pytest.mark.parametrize("any_node", [LONG_POSTGRESQL], indirect=True)
def test_the_changes_of_partitions_are_those_of_their_partitioned_table(any_node, install, monkeypatch):
    install(Event)
    sql(
        f"CREATE TABLE {EVENT} (id integer, day integer, PRIMARY KEY (id, day)) PARTITION BY RANGE (day)",
        f"CREATE TABLE early PARTITION OF {EVENT} FOR VALUES FROM (0) TO (10)",
        f"CREATE TABLE later PARTITION OF {EVENT} FOR VALUES FROM (10) TO (20) PARTITION BY RANGE (day)",
        "CREATE TABLE latest PARTITION OF later DEFAULT",
    )

    def after(statement):
        return [row[1:] for row in rows_from(lambda: sql(statement), Event)]

    assert rows_from(lambda: Event.objects.create(id=1, day=2), Event) == [(Event, "insert", (1, 2))]
    assert after(f"UPDATE {EVENT} SET day = 12") == [("delete", (1, 2)), ("insert", (1, 12))]
    sql(f"INSERT INTO {EVENT} SELECT generate_series(1, 20), 3")
    with monkeypatch.context() as patched:
        patched.setattr(large_statements, "LARGE_ROWS", 5)
        assert after("DELETE FROM early WHERE id > 1") == [("table", None)]
    assert after("ALTER TABLE tests_feed_page ADD COLUMN note text") == []
    assert after("CREATE SCHEMA unrelated") == []
    for statement in (
        f"ALTER TABLE {EVENT} DETACH PARTITION early",
        f"ALTER TABLE {EVENT} ATTACH PARTITION early FOR VALUES FROM (0) TO (10)",
        f"ALTER TABLE {EVENT} ADD COLUMN note text DEFAULT 'none'",
        "DROP TABLE latest",
        f"ALTER TABLE {EVENT} RENAME TO former",
    ):
        assert after(statement) == [("schema", None)], statement


Visit = define(
    "Visit",
    {"pk": models.CompositePrimaryKey("id", "day"), "id": models.IntegerField(), "day": models.IntegerField()},
    db_table="visit",
)


def test_a_key_whose_columns_the_table_orders_differently_is_not_swapped(node, install):
    install(Visit)
    sql("CREATE TABLE visit (id integer NOT NULL, day integer NOT NULL, PRIMARY KEY (day, id))")
    found = rows_from(lambda: sql("INSERT INTO visit VALUES (1, 2)"), Visit)
    assert found == [(Visit, "insert", (1, 2))]


def test_a_key_with_other_columns_than_the_models_is_not_taken_for_it(node, install):
    install(Visit)
    sql("CREATE TABLE visit (id integer NOT NULL, day integer, hour integer NOT NULL, PRIMARY KEY (id, hour))")
    assert rows_from(lambda: sql("INSERT INTO visit VALUES (1, 2, 3)"), Visit) == [(Visit, "table", None)]
