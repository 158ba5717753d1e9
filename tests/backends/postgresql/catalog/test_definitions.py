"""Each kind of change to an object is noticed, and named. Rule: same definitions."""

import subprocess
from contextlib import closing

import psycopg
import pytest

from raftlog.backends.postgresql.catalog import definitions
from raftlog.backends.postgresql.catalog.scope import Scope
from tests import services
from tests.backends import postgresql

pytestmark = pytest.mark.postgresql

OBJECTS = """
CREATE SCHEMA other;
CREATE TYPE mood AS ENUM ('good', 'bad');
CREATE TYPE point3 AS (x int, y int);
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TABLE item (
    id serial PRIMARY KEY,
    state varchar(9) DEFAULT 'new' CHECK (state IN ('new', 'sold')),
    n int CHECK (n BETWEEN 1 AND 9 AND n <> 5 AND (n > 0 AND n < 99)),
    twice int GENERATED ALWAYS AS (n * 2) STORED
);
CREATE INDEX by_n ON item (n) WHERE state IN ('new', 'sold');
CREATE TABLE event (n int REFERENCES item) PARTITION BY LIST (n);
CREATE TABLE event_1 PARTITION OF event FOR VALUES IN (1);
CREATE VIEW cheap AS SELECT id, 'a' AS word FROM item WHERE n < 3 UNION ALL SELECT 1, 'b';
CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM item;
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER touch BEFORE INSERT ON item FOR EACH ROW EXECUTE FUNCTION touch();
CREATE POLICY own ON item USING (n = 1)"""
CHANGES = {
    "ALTER SCHEMA other RENAME TO third": "schema third",
    "ALTER TYPE mood ADD VALUE 'fair'": "label 'fair' of type public.mood",
    "ALTER TYPE point3 ADD ATTRIBUTE z int": "column public.point3.z",
    "ALTER DOMAIN positive SET NOT NULL": "type public.positive",
    "ALTER TABLE item ALTER n SET NOT NULL": "column public.item.n",
    "ALTER TABLE item ALTER state SET DEFAULT 'sold'": "default of public.item.state",
    "ALTER TABLE item SET (fillfactor = 50)": "table public.item",
    "ALTER TABLE item ENABLE ROW LEVEL SECURITY": "table public.item",
    "ALTER TABLE item DROP CONSTRAINT item_n_check": "constraint item_n_check on public.item",
    "ALTER TABLE item DISABLE TRIGGER touch": "trigger touch on public.item",
    "ALTER TABLE item DISABLE TRIGGER raftlog_insert": "trigger raftlog_insert on public.item",
    "ALTER TABLE event DETACH PARTITION event_1": "parent public.event of public.event_1",
    "ALTER SEQUENCE item_id_seq INCREMENT 2": "range of sequence public.item_id_seq",
    "ALTER POLICY own ON item USING (n = 2)": "policy own on public.item",
    "ALTER FUNCTION touch() SECURITY DEFINER": "function public.touch()",
    "CREATE OR REPLACE VIEW cheap AS SELECT id, 'a' AS word FROM item": "query of public.cheap",
    "CREATE RULE quiet AS ON DELETE TO item DO INSTEAD NOTHING": "rule quiet on public.item",
    "CREATE STATISTICS paired ON id, n FROM item": "statistics public.paired",
    'CREATE COLLATION plain FROM "C"': "collation public.plain",
    "CREATE EXTENSION pg_trgm": "extension pg_trgm",
    "COMMENT ON COLUMN item.n IS 'a number'": "comment on table column public.item.n",
    "DROP INDEX by_n": "index public.by_n",
    "GRANT SELECT ON item TO PUBLIC": "owner and privileges of public.item",
    "GRANT SELECT (n) ON item TO PUBLIC": "column public.item.n",
}


@pytest.fixture
def connection():
    with closing(postgresql.Replica(postgresql.settings(0, OBJECTS))) as replica:
        yield replica.connection


def address_of(connection):
    info = connection.info
    return f"host={info.host} port={info.port} user={info.user} dbname={info.dbname}"


def all_digests(connection):
    cursor = connection.cursor()
    return definitions.digests(definitions.describe(cursor, definitions.inventory(cursor)))


def test_each_change_is_found_by_its_transaction_and_by_a_later_comparison(connection):
    cursor, original = connection.cursor(), all_digests(connection)
    for sql, name in CHANGES.items():
        with connection.transaction(force_rollback=True):
            scope = Scope(cursor, sql)
            tracker = definitions.Tracker(cursor, scope)
            connection.execute(sql)
            scope.extend()
            assert name in tracker.changed(), sql
            assert all_digests(connection).get(name) != original.get(name), sql


def test_a_statement_is_credited_with_neither_a_rollback_nor_another_transactions_changes(connection):
    with connection.transaction(force_rollback=True), psycopg.connect(address_of(connection), autocommit=True) as other:
        sql = "DROP SCHEMA third; DROP INDEX by_n"
        with connection.transaction(force_rollback=True):
            connection.execute("DROP VIEW cheap; ALTER TABLE item ADD m int")
        other.execute("CREATE SCHEMA third; DROP SCHEMA other")
        scope = Scope(connection.cursor(), sql)
        tracker = definitions.Tracker(connection.cursor(), scope)
        other.execute("CREATE SCHEMA fourth; DROP DOMAIN positive")
        connection.execute(sql)
        scope.extend()
        assert tracker.changed() == {"schema third": None, "index public.by_n": None}


def test_maintenance_and_temporary_objects_change_no_definition(connection):
    original = all_digests(connection)
    for sql in (
        "VACUUM FULL item",
        "REINDEX TABLE CONCURRENTLY item",
        "CLUSTER item USING item_pkey",
        "ANALYZE",
        "REFRESH MATERIALIZED VIEW total",
        "CREATE TEMPORARY TABLE scratch (id serial PRIMARY KEY, n int DEFAULT 1)",
    ):
        connection.execute(sql)
        assert all_digests(connection) == original, sql


def test_a_restored_dump_has_the_same_definitions(connection):
    command = [services.program("pg_dump"), "--schema-only", "--no-comments", address_of(connection)]
    lines = subprocess.check_output(command, text=True).splitlines()
    restore = "\n".join(line for line in lines if not line.startswith(("\\", "SET transaction_timeout")))
    with closing(postgresql.connect(postgresql.settings(1, ""))) as restored:
        restored.execute(restore)
        assert all_digests(restored) == all_digests(connection)


def test_the_inventory_does_not_wait_for_a_migration(connection):
    with psycopg.connect(address_of(connection)) as migration, migration.transaction():
        migration.execute("LOCK item, event, cheap")
        connection.execute("SET lock_timeout = '5s'")
        assert definitions.inventory(connection.cursor())
