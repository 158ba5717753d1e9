"""The old content of a database is dropped after a restore has committed, in steps (rule: replaced schemas)."""

import gzip
import itertools
import re
import subprocess
from contextlib import closing, contextmanager
from unittest.mock import patch

import psycopg
import pytest

from raftlog.apply.administration import administration_of
from raftlog.apply.key_counters import key_counters_of
from raftlog.backends.postgresql.apply import replaced
from raftlog.backends.postgresql.host_checks import lock_rows
from raftlog.backends.postgresql.snapshot import database as module
from raftlog.backends.postgresql.snapshot import lock_limit
from raftlog.client.node_log import log_for
from raftlog.client.transaction_log import InlineLog
from raftlog.exceptions.database import NotReplicable
from raftlog.exceptions.storage import SnapshotError
from raftlog.operations.host_checks import FAILED, OK
from raftlog.snapshots import make as snapshots
from tests.backends import postgresql
from tests.backends.postgresql import many_tables
from tests.backends.postgresql.snapshots import ALIAS, SETTINGS, database, set_applied_index, snapshot_of
from tests.postgresql_server import PostgresqlServer

pytestmark = pytest.mark.postgresql

__all__ = ["database"]  # the fixture

OBJECTS = """
CREATE SCHEMA other;
CREATE TYPE other.mood AS ENUM ('good');
CREATE DOMAIN other.short AS text CONSTRAINT is_short CHECK (length(VALUE) < 9);
CREATE SEQUENCE other.counter; SELECT nextval('other.counter');
CREATE FUNCTION other.twice(int) RETURNS int RETURN 2 * $1;
CREATE TABLE other.parts (n serial PRIMARY KEY, mood other.mood, p int REFERENCES parent) PARTITION BY LIST (n);
CREATE TABLE other."50% part" PARTITION OF other.parts DEFAULT;
CREATE VIEW other.names AS SELECT name FROM parent;
CREATE MATERIALIZED VIEW other.kept AS TABLE other.names;
COMMENT ON INDEX parent_pkey IS 'index'; COMMENT ON CONSTRAINT parent_pkey ON parent IS 'constraint';
COMMENT ON CONSTRAINT is_short ON DOMAIN other.short IS 'check'; COMMENT ON SCHEMA other IS 'schema';
ALTER DEFAULT PRIVILEGES IN SCHEMA other GRANT SELECT ON TABLES TO PUBLIC"""
AUDIT = """
CREATE TABLE audit (tag text);
CREATE FUNCTION note() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.audit VALUES (tg_tag); END';
CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION note()"""
INVENTORY = "SELECT value ->> 1 FROM json_each(raftlog.inventory(NULL, NULL)::json) ORDER BY 1"


class Crash(BaseException):
    """Stands for the death of the process, after which nothing more is sent to the server."""


@pytest.fixture
def snapshot(database, tmp_path):
    set_applied_index(database, 7)
    log_for(ALIAS).observers.clear()
    database.run(OBJECTS)
    snapshot_of(tmp_path / "snapshot")
    return tmp_path / "snapshot"


@pytest.fixture
def raw(database):
    with postgresql.connect(database.connection.settings_dict) as connection:
        yield connection


def leftovers(raw):
    return raw.execute(replaced.SCHEMAS).fetchall()


def install_with(snapshot, after_each_drop):
    drop = replaced.drop
    with patch.object(replaced, "drop", lambda connection, meanwhile=None: drop(connection, after_each_drop)):
        snapshots.install_snapshot(ALIAS, snapshot)


def crash_after(drops, snapshot):
    """Return whether the installation has crashed, which it does unless it needs fewer drops."""
    counter = itertools.count(1)

    def count():
        if next(counter) == drops:
            raise Crash

    try:
        install_with(snapshot, count)
    except Crash:
        return True
    return False


@pytest.mark.long("variants")
def test_an_installation_that_is_interrupted_at_any_drop_is_finished_before_the_next_entry(database, snapshot, raw):
    expected = postgresql.contents(raw)
    drops = 1
    while crash_after(drops, snapshot):
        assert postgresql.contents(raw) == expected
        with database.connection.applying():
            assert leftovers(raw) == []
        database.run("DELETE FROM parent")
        drops += 1
    assert drops > 15


@pytest.mark.long("variants")
@pytest.mark.parametrize("step", ["install", "dry run", "move aside"])
def test_leftovers_do_not_stop_the_next_restore(database, snapshot, raw, tmp_path, step):
    assert crash_after(1, snapshot)
    assert leftovers(raw)
    if step == "install":
        snapshots.install_snapshot(ALIAS, snapshot)
    elif step == "dry run":
        snapshots.dry_run_snapshot(ALIAS, snapshot, is_live=False)
    else:
        administration_of(database.connection).move_aside(tmp_path / "data", "now")
    assert leftovers(raw) == []


@pytest.mark.long("variants")
def test_leftovers_are_in_no_snapshot_dump_or_comparison(database, snapshot, raw, tmp_path):
    def seen():
        administration = administration_of(database.connection)
        rows, _ = module.make(ALIAS, tmp_path / "copy", lambda position: None, lambda done, total: None)
        with administration.querying() as query, closing(database.connection.table_reader()) as reader:
            with reader.snapshot() as read:
                compared = read.tables(), read.unreplicated_tables(), read.computing_tables()
            tables = administration.project_tables(query), administration.own_schemas(query)
            inventory = query(INVENTORY)
        return rows, compared, tables, inventory, key_counters_of(database.connection).read_database()

    expected = seen()
    assert crash_after(1, snapshot)
    assert seen() == expected
    module.dump(ALIAS, tmp_path / "dump")
    assert leftovers(raw)
    assert b"raftlog_replaced" not in gzip.decompress((tmp_path / "copy").read_bytes())
    assert b"raftlog_replaced" not in subprocess.check_output(["pg_restore", "--list", tmp_path / "dump"])


@pytest.mark.long("variants")
def test_a_reader_sees_the_new_rows_throughout_the_drop(database, snapshot, raw):
    database.run("UPDATE parent SET name = 'newer'")
    read = "SELECT name FROM parent UNION ALL TABLE other.names"
    assert raw.execute(read, prepare=True).fetchall() == [("newer",), ("newer",)]
    seen = set()
    with raw.cursor() as cursor:
        install_with(snapshot, lambda: seen.update(cursor.execute(read, prepare=True)))
    assert seen == {("first",)}


@pytest.mark.long("variants")
@pytest.mark.parametrize("relation", ["plain", "other.kept"])
def test_a_transaction_that_has_read_old_rows_ends_before_the_new_ones_appear(database, snapshot, relation):
    with closing(postgresql.connect(database.connection.settings_dict)) as reader:
        reader.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE {relation}")
        assert crash_after(1, snapshot)
        with pytest.raises(psycopg.OperationalError):
            reader.execute("TABLE parent")


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE SCHEMA raftlog_replaced_2024",
        "CREATE SCHEMA raftlog_replaced_orders",
        "ALTER SCHEMA other RENAME TO raftlog_replaced_1",
        "DO $$ BEGIN EXECUTE 'CREATE SCHEMA raftlog_' || 'replaced_1'; END $$",
    ],
)
def test_a_project_cannot_give_a_schema_such_a_name(database, statement):
    database.run("CREATE SCHEMA other")
    with pytest.raises(NotReplicable, match="Choose another name"):
        database.run(statement)
    assert database.run("SELECT nspname FROM pg_namespace WHERE nspname ~ 'replaced'") == []


@pytest.mark.long("variants")
def test_an_event_trigger_of_the_project_sees_neither_the_move_nor_the_drop(database, snapshot, raw, tmp_path):
    database.run(AUDIT)
    expected = raw.execute("TABLE audit").fetchall()
    snapshot_of(tmp_path / "audited")
    snapshots.install_snapshot(ALIAS, tmp_path / "audited")
    assert raw.execute("TABLE audit").fetchall() == expected
    assert administration_of(database.connection).move_aside(tmp_path / "data", "now")
    assert leftovers(raw) == []


@pytest.fixture(scope="module")
def small_server():
    """It has a seventh of the room for locks that the documented settings give."""
    with PostgresqlServer(max_locks_per_transaction=10, max_connections=90, max_prepared_transactions=91) as server:
        with server.connect() as admin:
            admin.execute("CREATE ROLE site LOGIN; GRANT SET ON PARAMETER session_replication_role TO site")
        yield server


@contextmanager
def filled(server, user, statements):
    settings = server.create_database("shop") | {"USER": user}
    try:
        with server.connect() as admin:
            admin.execute(f"ALTER DATABASE shop OWNER TO {user}")
        with postgresql.connect(settings) as raw, closing(postgresql.Running(ALIAS, settings, InlineLog())) as made:
            for statement in statements:
                raw.execute(statement)
            yield made, raw
    finally:
        with server.connect() as admin:
            admin.execute("DROP DATABASE shop WITH (FORCE)")


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    ("user", "statements"),
    [
        ("postgres", many_tables.in_one_schema(125)),
        ("site", many_tables.in_tenants(125)),
        ("site", many_tables.as_partitions(125)),
        ("site", many_tables.as_sequences(125)),
        ("site", ["CREATE EXTENSION citext", *many_tables.in_one_schema(125)]),
    ],
    ids=["one schema", "tenants", "partitions", "sequences", "an extension that the role cannot move"],
)
def test_a_database_that_passes_the_check_is_restored_and_moved_aside(
    django_db_blocker, small_server, tmp_path, user, statements
):
    with django_db_blocker.unblock(), filled(small_server, user, statements) as (database, raw):
        set_applied_index(database, 7)
        assert [result for _, result, _ in lock_rows(SETTINGS)] == [OK]
        estimate = lock_limit.measure(ALIAS).needed
        expected = raw.execute(INVENTORY).fetchall()
        snapshot_of(tmp_path / "snapshot")
        held = []

        def count_locks(connection):
            held.extend(connection.execute("SELECT count(DISTINCT (relation, objid)) FROM pg_locks").fetchone())

        with patch.object(database.connection, "note_replaced", count_locks):
            snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
        # Older minor releases do not lock the objects that a new one depends on.
        assert 0.6 * estimate < held[0] < 1.05 * estimate
        assert raw.execute(INVENTORY).fetchall() == expected
        assert leftovers(raw) == []

        assert administration_of(database.connection).move_aside(tmp_path / "data", "now")
        assert raw.execute("SELECT FROM pg_class WHERE relname = 't0'").fetchall() == []


@pytest.mark.long("variants")
def test_the_check_fails_near_the_limit_and_names_the_setting(django_db_blocker, small_server):
    with django_db_blocker.unblock(), filled(small_server, "site", many_tables.in_tenants(175)) as (_, raw):
        [(_, result, text)] = lock_rows(SETTINGS)
        room = lock_limit.measure(ALIAS).available
        raw.execute("SELECT pg_advisory_xact_lock(n) FROM generate_series(1, %s::int) AS n", [room])  # it has that room
    assert result == FAILED
    assert re.search(r"Raise max_locks_per_transaction from 10 to 2\d in postgresql.conf", text)


@pytest.mark.long("variants")
def test_a_restore_beyond_the_limit_names_the_setting_and_changes_nothing(django_db_blocker, small_server, tmp_path):
    with django_db_blocker.unblock(), filled(small_server, "site", many_tables.in_tenants(400)) as (database, raw):
        set_applied_index(database, 7)
        snapshot_of(tmp_path / "snapshot")
        with pytest.raises(SnapshotError, match=r"out of shared memory\. Raise max_locks_per_transaction"):
            snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
        assert raw.execute("SELECT name FROM tenant15.t24").fetchall() == [("first",)]
        assert leftovers(raw) == []
