"""Values that releases of SQLite convert differently are replicated as rows (rule: the origin's rows)."""

import contextlib

import pytest
from django.apps.registry import Apps
from django.db import models

from raftlog.apply.transactions import altered
from raftlog.apply.transactions.fingerprint import EMPTY
from raftlog.apply.transactions.write_set import HAS_REPLAYS, decode_write_set
from raftlog.backends.sqlite3.apply import entry_changes
from raftlog.backends.sqlite3.apply.table_rows import TableRows
from raftlog.backends.sqlite3.capture.conversions import converted_columns
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.sql.tokens import Words, sqlite_tokens
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.sizes import low_thresholds

ROWS = 20
COLUMNS = "(id integer PRIMARY KEY, n integer, r real, d decimal, t varchar(40), at datetime)"
CONVERTED = {
    "INSERT INTO new (id, t) SELECT id, r FROM old": {"t"},
    'INSERT INTO "new" ("id", "r", "t") SELECT "id", "t", coalesce("d", \'none\') FROM "old"': {"r", "t"},
    "INSERT INTO new (id, n) SELECT id, old.t FROM old": {"n"},
    "UPDATE old SET t = n / 7.0, n = n * 2": {"t"},
    "UPDATE old SET t = n * .5": {"t"},
    "UPDATE old SET t = CAST(n AS real) / 7": {"t"},
    "UPDATE old SET t = sqrt(n), r = power(n, 2)": {"t"},
    "UPDATE old SET t = (SELECT avg(n) FROM new)": {"t"},
    "UPDATE old SET t = t || r": {"t"},
    "UPDATE old SET r = round(r, 2)": {"r"},
    "UPDATE old SET t = (SELECT r FROM new WHERE new.id = old.id)": {"t"},
    "INSERT INTO new (id, n, r, d, t, at) SELECT id, n, d, r, t, at FROM old": set(),
    "INSERT INTO new (id, t, r) SELECT id, n, n FROM old": set(),
    "INSERT INTO new (id, t, r) SELECT id, at, coalesce(r, 0.5) FROM old": set(),
    "UPDATE old SET t = 'r', r = r * 1.5 WHERE d > 2 AND t = 'a'": set(),
}


@pytest.fixture
def cluster(django_db_blocker, tmp_path):
    with django_db_blocker.unblock(), contextlib.closing(SQLiteBackendCluster(tmp_path, 2)) as made:
        yield made


@pytest.mark.parametrize(("sql", "expected"), CONVERTED.items())
def test_the_columns_that_a_statement_converts_are_found(database, sql, expected):
    database.script(f"CREATE TABLE old {COLUMNS}; CREATE TABLE new {COLUMNS}")
    schema = Schema(database.connection.connection)
    target = schema.find("old" if sql.startswith("UPDATE") else "new")
    assert converted_columns(Words(sqlite_tokens(sql)), (), target, schema) == expected


@pytest.mark.parametrize(
    ("sql", "parameters", "expected"),
    [
        ("UPDATE old SET t = t || ?, r = ?", ["a", 0.5], set()),
        ("UPDATE old SET r = ?, t = ?", [1, 0.5], {"t"}),
        ("UPDATE old SET r = :n, t = :r", {"r": 0.5, "n": 1}, {"t"}),
    ],
)
def test_a_parameter_counts_where_it_is_used(database, sql, parameters, expected):
    database.script(f"CREATE TABLE old {COLUMNS}")
    schema = Schema(database.connection.connection)
    assert converted_columns(Words(sqlite_tokens(sql)), parameters, schema.find("old"), schema) == expected


def reading_with(field, name="value"):
    meta = type("Meta", (), {"app_label": "tests_conversions", "db_table": "reading", "apps": Apps()})
    return type("Reading", (models.Model,), {"__module__": __name__, "Meta": meta, name: field})


@pytest.fixture
def other_digits(cluster, monkeypatch):
    """The second host gets other values from the statements of an entry, as with another release of SQLite."""
    other, adopt, changed = cluster.hosts[1], altered.adopt, []

    def convert_otherwise(rows: TableRows, table):
        if rows is other.applier.rows and table.table == "reading" and table.sum != EMPTY:
            column = rows.table_schema_of("reading").columns[1]
            other.raw.execute(f"UPDATE reading SET {column} = substr({column}, 1, 12)")
            changed.append(column)
        return adopt(rows, table)

    monkeypatch.setattr(altered, "SMALL", 0)
    monkeypatch.setattr(entry_changes, "adopt", convert_otherwise)
    return changed


@pytest.mark.parametrize("new_name", ["value", "renamed"])
@pytest.mark.parametrize("to_text", [True, False], ids=["to text", "to float"])
def test_a_migration_gives_every_host_the_origins_digits(cluster, other_digits, to_text, new_name):
    one, other = cluster.hosts
    fields = [models.FloatField(), models.CharField(max_length=40)]
    before, after = map(reading_with, fields if to_text else fields[::-1])
    with one.connection.schema_editor() as editor:
        editor.create_model(before)
    before.objects.using(one.name).bulk_create(before(value=number / 7) for number in range(1, ROWS))
    other.catch_up()

    with one.connection.schema_editor() as editor:
        editor.alter_field(before, before._meta.get_field("value"), after._meta.get_field("value"))
        if new_name != "value":
            editor.execute(f"ALTER TABLE reading RENAME COLUMN value TO {new_name}")
    cluster.assert_equal()
    assert other_digits == [new_name]


def test_so_does_one_that_reuses_the_name_of_the_converted_column(cluster, other_digits):
    one, other = cluster.hosts
    before, after = reading_with(models.FloatField()), reading_with(models.CharField(max_length=40))
    with one.connection.schema_editor() as editor:
        editor.create_model(before)
    before.objects.using(one.name).bulk_create(before(value=number / 7) for number in range(1, ROWS))
    other.catch_up()

    with one.connection.schema_editor() as editor:
        editor.alter_field(before, before._meta.get_field("value"), after._meta.get_field("value"))
        editor.execute('ALTER TABLE "reading" RENAME COLUMN "value" TO "former"')
        editor.execute("ALTER TABLE reading ADD COLUMN value integer")
    cluster.assert_equal()
    assert other_digits == ["former"]


def test_so_does_a_table_that_is_created_from_a_query(cluster, other_digits):
    one, other = cluster.hosts
    one.run(f"CREATE TABLE old {COLUMNS}")
    one.run("INSERT INTO old (r) VALUES " + ", ".join(f"({number / 7})" for number in range(ROWS)))
    other.catch_up()

    one.run("CREATE TABLE reading AS SELECT CAST(r AS text) AS value FROM old")
    cluster.assert_equal()
    assert other_digits == ["value"]


def test_a_large_statement_that_converts_is_replicated_as_rows(cluster):
    one = cluster.hosts[0]
    one.run(f"CREATE TABLE old {COLUMNS}")
    one.run("INSERT INTO old (r) VALUES " + ", ".join(f"({number / 7})" for number in range(ROWS)))
    with low_thresholds(LARGE_ROWS=ROWS - 1):
        for sql, is_replayed in [("UPDATE old SET t = r", False), ("UPDATE old SET r = r + 1", True)]:
            one.run(sql)
            assert bool(decode_write_set(cluster.entries[-1]).flags & HAS_REPLAYS) == is_replayed
    cluster.assert_equal()
