"""After each schema entry, all hosts hold the rows of the host where it ran, whatever the settings of its session."""

import pytest
from django.db import DatabaseError, models, transaction

from raftlog.apply.transactions import altered
from tests.backends import cluster as sqlite
from tests.backends import postgresql
from tests.marks import POSTGRESQL, VENDORS

COMPUTED = {
    "sqlite": [
        "ALTER TABLE item ADD COLUMN drawn integer",
        "CREATE TABLE copied AS SELECT id, random() AS x, name || random() AS y FROM item",
    ],
    "postgresql": [
        "ALTER TABLE item ADD COLUMN made timestamptz DEFAULT clock_timestamp()",
        "ALTER TABLE item ADD COLUMN drawn uuid DEFAULT gen_random_uuid()",
        "ALTER TABLE item ADD COLUMN number bigserial",
        "ALTER TABLE item ADD COLUMN code text; ALTER TABLE item ALTER COLUMN code TYPE float USING random()",
        "CREATE TABLE copied AS SELECT id, random() AS x FROM item",
        "DO $$ BEGIN CREATE TABLE made (id int, x float); INSERT INTO made SELECT id, random() FROM item; END $$",
        "DO $$ BEGIN CREATE INDEX on item (name); UPDATE item SET name = name || random(); END $$",
        "SELECT id, random() AS x INTO selected FROM item",
        "CREATE MATERIALIZED VIEW seen AS SELECT id, random() AS x FROM item",
        "REFRESH MATERIALIZED VIEW seen",
        "CREATE TYPE mood AS ENUM ('good', 'bad'); ALTER TABLE item ADD COLUMN moods mood[] DEFAULT '{good,bad}'",
        "ALTER TYPE mood RENAME VALUE 'good' TO 'fine'",
    ],
}


@pytest.fixture(scope="module", params=VENDORS)
def cluster(request, django_db_blocker, tmp_path_factory):
    with django_db_blocker.unblock():
        if request.param == "sqlite":
            made = sqlite.SQLiteBackendCluster(tmp_path_factory.mktemp("schema"), 2)
        else:
            made = postgresql.PostgreSQLBackendCluster(2)
        try:
            made.vendor = request.param
            yield made
        finally:
            made.close()


@pytest.fixture(autouse=True)
def item(cluster):
    """A table whose rows lie in another order on the second host's disk."""
    one, other = cluster.hosts
    one.run("CREATE TABLE item (id integer PRIMARY KEY, name text)")
    one.run("INSERT INTO item VALUES (1, 'a'), (2, 'b'), (3, 'c')")
    one.run("UPDATE item SET name = 'z' WHERE id = 1")
    if cluster.vendor == "postgresql":
        other.catch_up()
        other.replica.connection.execute("SELECT set_config('raftlog.capture', 'off', false)")
        other.replica.connection.execute("UPDATE item SET name = name WHERE id = 2")
    yield
    for table in ("item", "copied", "made", "selected"):
        one.run(f"DROP TABLE IF EXISTS {table}")
    if cluster.vendor == "postgresql":
        one.run("DROP TYPE IF EXISTS mood")
    cluster.assert_equal()


@pytest.mark.parametrize("small", [altered.SMALL, 0], ids=["small", "large"])
def test_values_that_hosts_would_compute_are_those_of_the_origin(cluster, monkeypatch, small):
    monkeypatch.setattr(altered, "SMALL", small)
    for statement in COMPUTED[cluster.vendor]:
        cluster.hosts[0].run(statement)
    cluster.assert_equal()
    if cluster.vendor == "postgresql":
        one, other = (host.replica.connection.execute("SELECT * FROM seen ORDER BY id") for host in cluster.hosts)
        assert one.fetchall() == other.fetchall()
        cluster.hosts[0].run("DROP MATERIALIZED VIEW seen")


def test_computed_values_may_be_changed_in_the_same_transaction(cluster):
    """A migration may add a column with a database default, and then fill it."""
    one = cluster.hosts[0]
    with transaction.atomic(one.name if cluster.vendor == "sqlite" else one.alias):
        one.run("CREATE TABLE copied AS SELECT id, random() AS x FROM item")
        if cluster.vendor == "postgresql":
            one.run("ALTER TABLE copied ADD PRIMARY KEY (id)")
        one.run("UPDATE copied SET id = id + 10 WHERE id > 1")
        one.run("DELETE FROM copied WHERE id = 1")
    assert one.run("SELECT id FROM copied ORDER BY id") == [(12,), (13,)]
    cluster.assert_equal()


def test_a_refused_change_raises_the_databases_own_error_and_leaves_nothing_in_the_log(cluster):
    entries = len(cluster.entries)
    with pytest.raises(DatabaseError):
        cluster.hosts[0].run("ALTER TABLE item ADD COLUMN name text")
    assert len(cluster.entries) == entries


class Thing(models.Model):
    name = models.CharField(max_length=20)

    class Meta:
        app_label = "tests_backends_schema"
        db_table = "altered_thing"

    def __str__(self):
        return self.name


def test_a_transaction_that_alters_a_table_may_create_rows_in_it(cluster):
    one, other = cluster.hosts
    things = Thing.objects.using(one.name)
    with one.connection.schema_editor() as editor:
        editor.create_model(Thing)
    things.create(name="before")
    other.catch_up()
    Thing.objects.using(other.name).create(name="of the other host")
    cluster.assert_equal()
    with transaction.atomic(one.name):
        one.run("ALTER TABLE altered_thing ADD COLUMN rank integer")
        made = [things.create(name="after").pk for _ in range(2)]
    if cluster.vendor == "postgresql":
        with transaction.atomic(one.name):
            one.run("TRUNCATE altered_thing")
            made += [thing.pk for thing in things.bulk_create([Thing(name="refilled"), Thing(name="too")])]
    other.catch_up()
    made.append(Thing.objects.using(other.name).create(name="of the other host").pk)
    made.append(things.create(name="last").pk)
    assert len(set(made)) == len(made)
    one.run("DROP TABLE altered_thing")
    cluster.assert_equal()


SETTINGS = [
    (["SET search_path = other, public"], "CREATE TABLE item (id int)"),
    (["SET check_function_bodies = off"],
     "CREATE FUNCTION total() RETURNS bigint LANGUAGE sql AS 'SELECT n FROM later'"),
    (["SELECT set_config('app.tenant', 'seven', false)"],
     "CREATE TABLE other.tenant AS SELECT current_setting('app.tenant') AS name"),
    (["SET timezone = 'Asia/Tokyo'"],
     "CREATE TABLE other.zoned AS SELECT timestamp '2026-01-01 00:00'::timestamptz AS t"),
    (["SET ROLE pg_database_owner", "RESET ROLE"], "CREATE TABLE other.by_role (id int)"),
    (["SELECT set_config('search_path', '', false)"], "CREATE TABLE other.book (id serial PRIMARY KEY, name text)"),
]  # fmt: skip


@pytest.mark.parametrize("cluster", [POSTGRESQL], indirect=True)
def test_the_settings_of_the_session_are_replicated(cluster):
    one, other = cluster.hosts
    one.run("CREATE SCHEMA other")
    for before, statement in SETTINGS:
        for each in before:
            one.run(each)
        one.run(statement)
        other.catch_up()
        one.connection.close()
    one.run("SET search_path = other")
    one.run("INSERT INTO book (name) VALUES ('a'), ('b')")
    with transaction.atomic(one.name):
        one.run("UPDATE book SET name = 'c' WHERE id = 1")
        assert one.run("SELECT name FROM book ORDER BY name") == [("b",), ("c",)]
    other.catch_up()
    names = "SELECT 'other.' || tablename FROM pg_tables WHERE schemaname = 'other' ORDER BY 1"
    tables = [name for (name,) in one.run(names)]
    assert tables == [f"other.{name}" for name in ("book", "by_role", "item", "tenant", "zoned")]
    for table in tables:
        rows = f"SELECT t::text FROM {table} AS t ORDER BY 1"
        assert one.run(rows) == [tuple(row) for row in other.replica.connection.execute(rows).fetchall()]
    one.connection.close()
    one.run("DROP SCHEMA other CASCADE; DROP FUNCTION total()")
