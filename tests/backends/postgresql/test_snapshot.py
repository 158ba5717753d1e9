"""A snapshot of PostgreSQL is the SQL of pg_dump. It is restored in one transaction, under open connections."""

import os
import shutil
import subprocess
import threading
from contextlib import closing
from pathlib import Path

import psycopg
import pytest
from django.db import connections, transaction

from raftlog.apply.administration import administration_of
from raftlog.apply.metadata.tables import ensure_tables
from raftlog.backends.postgresql.snapshot import database as module
from raftlog.backends.postgresql.snapshot import pg_dump
from raftlog.client.node_log import log_for
from raftlog.exceptions import SnapshotError
from raftlog.exceptions.database import TransactionConflict
from raftlog.operations.backup import adopt
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD
from raftlog.raft.consensus.log_base import LogBase
from raftlog.snapshots import make as snapshots
from raftlog.snapshots.file import verify_snapshot
from tests import services
from tests.apply.log import apply_all, opened
from tests.apply.machines import new_machine
from tests.backends import postgresql
from tests.backends.sqlite3.test_own_connection import Member, compared
from tests.operations.backup.test_private import mode_of, no_umask

ALIAS = "replicated"
CLUSTER = "c" * 32


def snapshot_of(path, **keywords):
    return snapshots.make_snapshot(ALIAS, path, lambda index, term: LogBase(index=index, term=term), **keywords)


def stand_at(database, index, cluster_id=CLUSTER):
    with database.connection.applying():
        ensure_tables(ALIAS)
    with postgresql.connect(database.connection.settings_dict) as raw:
        raw.execute("UPDATE raftlog_appliedindex SET applied_index = %s, applied_term = 1, cluster_id = %s",
                    (index, cluster_id))  # fmt: skip


@pytest.fixture
def database(django_db_blocker):
    services.program("pg_dump")
    with django_db_blocker.unblock():
        made = postgresql.Database()
        try:
            made.run("INSERT INTO parent (name, rank) VALUES ('first', 1)")
            made.run("INSERT INTO plain VALUES (%s, %s)", "tab\t, newline\n, backslash \\.", "[1, 2]")
            yield made
        finally:
            made.close()


def names(database):
    return [name for (name,) in database.run("SELECT name FROM parent ORDER BY name")]


def test_a_snapshot_restores_rows_schema_versions_and_keys_under_an_open_connection(database, tmp_path):
    stand_at(database, 7)
    header = snapshot_of(tmp_path / "snapshot")
    assert (header.vendor, header.index, header.rows["parent"]) == ("postgresql", 7, 1)
    assert verify_snapshot(tmp_path / "snapshot") == header
    with postgresql.connect(database.connection.settings_dict) as raw:
        before = postgresql.contents(raw)

    stand_at(database, 9)
    observers = log_for(ALIAS).observers
    observers.clear()  # the replica does not follow through the snapshot
    database.run("ALTER TABLE parent ADD COLUMN later text")
    database.run("CREATE TABLE extra (id integer PRIMARY KEY)")
    database.run("INSERT INTO parent (name, rank) VALUES ('second', 2)")
    progress = []
    snapshots.install_snapshot(
        ALIAS, tmp_path / "snapshot", on_progress=lambda done, total: progress.append((done, total))
    )

    assert progress[-1][0] == progress[-1][1]
    with postgresql.connect(database.connection.settings_dict) as raw:
        assert postgresql.contents(raw) == before
    entries = []
    observers.append(lambda index, body, apply_result: entries.append(index))
    database.run("INSERT INTO parent (name, rank) VALUES ('after', 3)")
    database.run("UPDATE plain SET a = 'changed'")
    assert names(database) == ["after", "first"]
    assert len(entries) == 2
    ((rows,),) = database.run("SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'raftlog\\_%'")
    assert rows == 0


def test_rows_that_violate_a_check_by_now_are_restored_with_that_check(database, tmp_path):
    stand_at(database, 7)
    log_for(ALIAS).observers.clear()
    database.run("""
        CREATE FUNCTION is_known(int) RETURNS bool LANGUAGE sql AS 'SELECT $1 IN (SELECT rank FROM parent)';
        CREATE DOMAIN known AS int CHECK (is_known(VALUE));
        CREATE TABLE "50%.off" (a int CHECK (is_known(a)), b known);
        CREATE FUNCTION is_new(int) RETURNS bool RETURN $1 NOT IN (SELECT a FROM "50%.off");
        ALTER TABLE "50%.off" ADD CHECK (is_new(a));
        INSERT INTO "50%.off" VALUES (1, 1);
        ALTER TABLE "50%.off" ADD CHECK (a > 5) NOT VALID;
        ALTER DOMAIN known ADD CHECK (VALUE > 5) NOT VALID;
        DELETE FROM parent""")
    checks = "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE contype = 'c' ORDER BY 1"
    before = database.run(checks)
    snapshot_of(tmp_path / "snapshot")
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    assert database.run('TABLE "50%.off"') == [(1, 1)]
    assert database.run(checks) == before


def test_a_database_from_a_snapshot_can_have_a_snapshot_of_its_own(database, tmp_path):
    """Make a snapshot of a database that was itself installed from one."""
    stand_at(database, 7)
    log_for(ALIAS).observers.clear()
    database.run("CREATE EXTENSION citext")
    database.run("CREATE SCHEMA other")
    database.run(
        "CREATE TABLE other.word (id integer GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, text citext UNIQUE)"
    )
    database.run("CREATE VIEW public.words AS SELECT lower(text::text) AS low FROM other.word")
    database.run("INSERT INTO other.word (text) VALUES ('One'), ('two')")
    for name in ("first", "second"):
        snapshot_of(tmp_path / name)
        database.run("DELETE FROM other.word WHERE text = 'ONE'")
        database.run("CREATE TABLE passing (id integer)")
        snapshots.install_snapshot(ALIAS, tmp_path / name)
        assert database.run("SELECT low FROM words ORDER BY 1") == [("one",), ("two",)]
        assert database.run("SELECT to_regclass('passing')") == [(None,)]
    database.run("INSERT INTO other.word (text) VALUES ('three')")
    assert database.run("SELECT id FROM other.word WHERE text = 'THREE'") == [(3,)]
    with (
        postgresql.connect(database.connection.settings_dict) as raw,
        pytest.raises(psycopg.Error, match="is replicated by raftlog"),
    ):
        raw.execute("UPDATE other.word SET text = 'by hand' WHERE id = 3")


def test_rewritten_definitions_are_restored_into_a_database_that_is_new_to_raftlog(database, tmp_path):
    stand_at(database, 7)
    log_for(ALIAS).observers.clear()
    database.run(
        "CREATE RULE wake AS ON INSERT TO plain DO NOTIFY work, 'rule'; CREATE VIEW unlocking AS SELECT "
        "pg_advisory_unlock(1) AS a, pg_advisory_unlock_shared(1, 2) AS b, pg_advisory_unlock_all()::text AS c"
    )
    snapshot_of(tmp_path / "snapshot")
    with postgresql.connect(postgresql.settings(0)) as listener:
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
        listener.execute("LISTEN work")
        database.run("INSERT INTO plain VALUES ('a')")
        assert [each.payload for each in listener.notifies(timeout=60, stop_after=1)] == ["rule"]
    assert database.run("TABLE unlocking") == [(False, False, "")]


@pytest.mark.parametrize("is_in_snapshot", [True, False])
def test_an_extension_that_cannot_change_its_schema_is_there_after_a_snapshot(database, tmp_path, is_in_snapshot):
    """PostGIS is such an extension, too."""
    stand_at(database, 7)
    log_for(ALIAS).observers.clear()
    snapshot_of(tmp_path / "without")
    database.run("CREATE EXTENSION xml2")
    database.run("CREATE VIEW valid AS SELECT xml_valid('<a/>')")
    snapshot_of(tmp_path / "with")
    snapshots.install_snapshot(ALIAS, tmp_path / ("with" if is_in_snapshot else "without"))
    assert database.run("SELECT * FROM valid" if is_in_snapshot else "SELECT public.xml_valid('<a/>')") == [(True,)]
    assert names(database) == ["first"]


def test_the_state_machine_continues_from_a_snapshot(database, tmp_path):
    log_for(ALIAS).observers.clear()
    connections[ALIAS].close()
    machine = new_machine(ALIAS)
    apply_all(machine, opened().payloads)
    at = machine.position()
    index = machine.last_applied
    snapshots.make_snapshot(machine.alias, tmp_path / "snapshot", lambda index, term: LogBase(index=index, term=term))
    machine.notice_other_writers()  # the first check has nothing to compare with
    changes = machine.watch.changes
    apply_all(machine, [NO_OP_PAYLOAD, NO_OP_PAYLOAD])
    snapshots.install_into(machine, tmp_path / "snapshot")
    machine.notice_other_writers()
    assert machine.position() == at
    assert machine.watch.changes == changes, "the install passes for a change by another program"
    apply_all(machine, [NO_OP_PAYLOAD])
    assert machine.last_applied == index + 1 == snapshots.make_durable(machine.alias)
    machine.close()


def test_a_transaction_in_the_way_of_a_snapshot_is_cancelled_and_told_of_a_conflict(django_db_blocker, tmp_path):
    """This needs a primary, because its closed gate is what tells this from an administrator's termination."""
    services.program("pg_dump")
    with django_db_blocker.unblock(), closing(postgresql.Cluster(1, postgresql.SCHEMA)) as cluster:
        host, path = cluster.primary, tmp_path / "snapshot"
        host.run("INSERT INTO parent (name, rank) VALUES ('first', 1)")
        host.replica.connection.execute("UPDATE raftlog_appliedindex SET applied_term = 1, cluster_id = %s", [CLUSTER])
        snapshots.make_snapshot(host.alias, path, lambda index, term: LogBase(index=index, term=term))
        installing = threading.Thread(target=installed, args=(path, host.alias))

        def read_and_wait():
            with transaction.atomic(using=host.alias):
                assert names(host) == ["first"]
                installing.start()
                installing.join(60)
                host.run("UPDATE parent SET rank = 2")

        with pytest.raises(TransactionConflict):
            read_and_wait()
        assert not installing.is_alive()
        assert names(host) == ["first"]


def installed(path, alias=ALIAS):
    try:
        snapshots.install_snapshot(alias, path)
    finally:
        connections[alias].close()


def test_a_failed_install_leaves_the_database_as_it_was(database, tmp_path, monkeypatch):
    stand_at(database, 7)
    snapshot_of(tmp_path / "snapshot")
    stand_at(database, 9)
    database.run("UPDATE parent SET name = 'newer'")

    def fails(*arguments):
        raise OSError("killed here")

    monkeypatch.setattr(module, "load", fails)
    with pytest.raises(OSError, match="killed here"):
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    assert names(database) == ["newer"]
    content = bytearray((tmp_path / "snapshot").read_bytes())
    content[200] ^= 1
    (tmp_path / "snapshot").write_bytes(content)
    with pytest.raises(SnapshotError, match="does not match its checksum"):
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")


def test_a_missing_program_is_named_with_the_package_that_has_it(database, tmp_path, monkeypatch):
    stand_at(database, 7)
    monkeypatch.setattr(pg_dump.shutil, "which", lambda name: None)
    with pytest.raises(SnapshotError, match=r"pg_dump is not installed.*postgresql-client"):
        snapshot_of(tmp_path / "snapshot")
    assert list(tmp_path.iterdir()) == []
    assert snapshots.make_durable(ALIAS) == 7


def test_an_installation_leaves_the_other_databases_of_the_server_alone(database, tmp_path):
    """Another database holds a lock on a catalog that all share, as it does while it is analyzed."""
    snapshot_of(tmp_path / "snapshot")
    with postgresql.connect(database.connection.settings_dict | {"NAME": "postgres"}) as other:
        other.execute("BEGIN; ANALYZE pg_shdescription")
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
        assert other.execute("SELECT 1").fetchone() == (1,)


def with_functions(database):
    """A table whose CHECK, indexes and generated column call functions that call others without naming a schema."""
    stand_at(database, 7)
    log_for(ALIAS).observers.clear()
    with postgresql.connect(database.connection.settings_dict) as raw:
        raw.execute(
            """CREATE EXTENSION unaccent;
            CREATE FUNCTION flat(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
            BEGIN
--
-- Name: quoted; Type: SCHEMA; Schema: -; Owner: -
--
                RETURN unaccent($1);
            END $$;
            CREATE FUNCTION fits(text) RETURNS boolean LANGUAGE sql IMMUTABLE AS 'SELECT length(flat($1)) % 99 < 9';
            CREATE TABLE place (
                id integer PRIMARY KEY, name text CHECK (fits(name)), bare text GENERATED ALWAYS AS (flat(name)) STORED
            );
            CREATE INDEX by_flat ON place (flat(name)) WHERE id % 2 = 1;
            INSERT INTO place VALUES (1, 'Orléans'), (2, 'Nîmes');
            CREATE MATERIALIZED VIEW mark AS SELECT 1 AS id, current_setting('application_name') AS name;
            CREATE UNIQUE INDEX ON mark (id)"""
        )
        if raw.info.server_version < 170000:  # later releases refuse this index
            raw.execute("CREATE INDEX inlined ON place (fits(name))")  # any plan for the table reads the body of fits()
        raw.execute("SELECT raftlog.install(NULL)")  # as if the log had created the table


def test_functions_that_call_others_without_a_schema_are_restored_unchanged(database, tmp_path):
    with_functions(database)
    snapshot_of(tmp_path / "snapshot")
    snapshots.dry_run_snapshot(ALIAS, tmp_path / "snapshot", is_live=True)
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    assert database.run("SELECT bare FROM place WHERE flat(name) = 'Orleans'") == [("Orleans",)]
    assert database.run("SELECT proconfig, prosrc ~ 'Name: quoted' FROM pg_proc WHERE proname = 'flat'") == [
        (None, True)
    ]


def test_a_table_with_such_functions_can_be_truncated(database):
    with_functions(database)
    database.run("TRUNCATE place")
    assert database.run("SELECT * FROM place") == []


def test_a_role_that_may_not_move_extensions_replaces_the_objects_around_them(database, tmp_path, monkeypatch):
    with_functions(database)
    with postgresql.connect(database.connection.settings_dict) as raw:
        raw.execute(
            """CREATE TYPE mood AS ENUM ('good'); CREATE DOMAIN short AS text;
            CREATE TYPE span AS RANGE (subtype = text);
            CREATE STATISTICS together ON id, name FROM place; CREATE TEXT SEARCH CONFIGURATION own (COPY = simple);
            CREATE TABLE parts (n serial) PARTITION BY LIST (n); CREATE TABLE part PARTITION OF parts DEFAULT"""
        )
    snapshot_of(tmp_path / "snapshot")
    database.run("DELETE FROM parent")
    database.run("CREATE TABLE later (id integer)")

    def refused(connection):
        connection.execute("DO $$ BEGIN RAISE insufficient_privilege; END $$")

    monkeypatch.setattr(module, "_rename_schemas", refused)
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    assert names(database) == ["first"]
    assert database.run("SELECT to_regclass('later'), flat('é')") == [(None, "e")]


def test_the_digest_names_computed_values_and_materialized_views_that_differ(database, request):
    with_functions(database)
    a, b = (Member(name, database.connection, request) for name in "ab")
    assert compared(a, b)["differences"] == []
    first = a.ask_about_rows("fingerprint_row", {"table": "place (computed)", "key": ["1"]})["row"]
    assert (first["index by_flat, part 0"], first["index by_flat, part 1"]) == ("t", "Orleans")
    with postgresql.connect(database.connection.settings_dict) as raw:
        raw.execute(
            """CREATE OR REPLACE FUNCTION flat(text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT $1';
            SET raftlog.capture = off; UPDATE place SET name = name WHERE id = 2;
            SET application_name = 'later'; REFRESH MATERIALIZED VIEW CONCURRENTLY mark"""
        )
    found = compared(a, b, Member("c", database.connection, request))
    rows = {each["table"]: [row["node"] for row in each["rows"]] for each in found["differences"]}
    assert {"id": "1", "name": "later"} in rows["mark (computed)"]
    assert [row["bare"] for row in rows["place (computed)"]] == ["Nîmes"]


def pg_dump_that_edits(script, tmp_path, monkeypatch):
    """Put a pg_dump on the PATH whose SQL goes through sed."""
    program = tmp_path / "bin" / "pg_dump"
    program.parent.mkdir()
    program.write_text(
        f"""#!/bin/sh
        {shutil.which("pg_dump")} "$@" > "$0.out" || exit
        zcat < "$0.out" | sed '{script}' | gzip"""
    )
    program.chmod(0o700)
    monkeypatch.setenv("PATH", f"{program.parent}{os.pathsep}{os.environ['PATH']}")


def test_settings_that_only_a_newer_pg_dump_knows_are_skipped(database, tmp_path, monkeypatch):
    pg_dump_that_edits("s/^SET lock_timeout/SET future_timeout/", tmp_path, monkeypatch)
    snapshot_of(tmp_path / "snapshot")
    database.run("DELETE FROM parent")
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    assert names(database) == ["first"]


@pytest.mark.parametrize("is_live", [True, False])
def test_a_dry_run_finds_what_the_server_cannot_load_and_changes_nothing(database, tmp_path, monkeypatch, is_live):
    snapshot_of(tmp_path / "good")
    pg_dump_that_edits("s/USING btree/USING future/", tmp_path, monkeypatch)
    snapshot_of(tmp_path / "bad")
    database.run("UPDATE parent SET name = 'newer'")
    snapshots.dry_run_snapshot(ALIAS, tmp_path / "good", is_live=is_live)
    with pytest.raises(SnapshotError, match=r'made by PostgreSQL .* access method "future" does not exist'):
        snapshots.dry_run_snapshot(ALIAS, tmp_path / "bad", is_live=is_live)
    assert names(database) == ["newer"]
    scratch = "SELECT 'raftlog_scratch_' || oid FROM pg_database WHERE datname = current_database()"
    assert database.run(f"SELECT datname FROM pg_database WHERE datname = ({scratch})") == []


def test_a_reader_never_finds_the_tables_of_an_installed_snapshot_empty(database, tmp_path):
    stand_at(database, 7)
    snapshot_of(tmp_path / "snapshot")
    with postgresql.connect(database.connection.settings_dict) as raw:
        database.connection.begin_consistent(raw)
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
        with pytest.raises(psycopg.OperationalError):  # the installation has ended its session
            raw.execute("SELECT applied_index FROM raftlog_appliedindex")


def test_the_nodes_connections_write_although_the_projects_are_read_only(database, tmp_path):
    stand_at(database, 7)
    database.connection.close()
    database.connection.settings_dict["OPTIONS"]["options"] = "-c default_transaction_read_only=on"
    snapshot_of(tmp_path / "snapshot")
    snapshots.dry_run_snapshot(ALIAS, tmp_path / "snapshot", is_live=True)
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    assert snapshots.make_durable(ALIAS) == 7
    module.vacuum(ALIAS, lambda done, total: None)
    adopt._drop_own_tables(ALIAS)
    adopt._migrate_own_apps(ALIAS)
    assert administration_of(database.connection).move_aside(tmp_path / "data", "now")


def test_a_dump_is_private_whatever_the_umask(database, tmp_path):
    with no_umask():
        module.dump(ALIAS, tmp_path / "dump")
    assert (tmp_path / "dump").stat().st_size > 0
    assert mode_of(tmp_path / "dump") == 0o600


def test_the_arguments_of_pg_dump_have_no_secret(database, tmp_path, monkeypatch):
    """Every user of the host can read them in the list of processes."""
    parameters, start, seen = pg_dump.connection_parameters, subprocess.Popen, []

    def watched(arguments, *, env, **options):
        service_file = Path(env["PGSERVICEFILE"])
        seen.append(
            ("sesame" in str(arguments), "sslpassword=sesame" in service_file.read_text(), mode_of(service_file))
        )
        return start(arguments, env=env, **options)

    monkeypatch.setattr(pg_dump, "connection_parameters", lambda alias: parameters(alias) | {"sslpassword": "sesame"})
    monkeypatch.setattr(subprocess, "Popen", watched)
    module.dump(ALIAS, tmp_path / "dump")
    assert seen == [(False, True, 0o600)]
