"""The objects that raftlog keeps in a PostgreSQL database: its tables, and the capture functions and triggers.

The functions are in the `raftlog` schema, and the tables (`raftlog_…`) in the project's own. Each replicated table has
three triggers. Two of them capture changes: one for each inserted, updated or deleted row, and one for TRUNCATE. They
append the row's text to the setting `raftlog.rows`, which PostgreSQL rolls back along with a savepoint or statement.
When the setting grows long, it is sent to the client as an INFO message, and `raftlog.chunk` identifies that chunk.
Each chunk refers to the previous one, so the chain contains only changes that were not rolled back.

Only raftlog's own transactions set `raftlog.rows`. In any other the triggers raise an error, so a replicated row cannot
change unnoticed. While an entry is applied, session_replication_role is `replica` and these two don't fire. Because a
superuser can set that too, the third trigger always fires and counts changes that raftlog didn't make.

These functions run in the connection's thread. make_tables() holds the advisory lock ADVISORY_KEY.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import Final

import psycopg

from raftlog.backends.postgresql.capture import notifications, sequences
from raftlog.backends.postgresql.locks import gate
from raftlog.backends.postgresql.schema.table_schema import REPLICATED
from raftlog.backends.postgresql.sql import rewriting

# SQLSTATEs of the triggers' messages and of their error.
CAPTURED: Final = "RL000"
NOT_CAPTURING: Final = "RL001"
MANY_ROWS: Final = "RL002"
# An advisory lock for the connection that creates the tables, or that applies its own entries.
ADVISORY_KEY: Final = 0x7261_6674_6C6F_6701
# `raftlog.rows` is sent when it is longer than this. Each row copies the whole setting once.
_BUFFER: Final = 2_000

# Under these settings, equal values have equal texts on every node.
CANONICAL: Final = {
    "timezone": "UTC",
    "extra_float_digits": "1",
    "datestyle": "ISO, YMD",
    "intervalstyle": "postgres",
    "bytea_output": "hex",
    "lc_monetary": "C",
    "search_path": "pg_catalog",
}
ENTER_CANONICAL: Final = "SET LOCAL role = none; " + "; ".join(
    f"SET LOCAL {name} = '{value}'" for name, value in CANONICAL.items() if name != "search_path"
)
_SETTINGS: Final = " ".join(f"SET {name} = '{value}'" for name, value in CANONICAL.items())

# Only transactions that raftlog begins may write. Any other would write on this host alone.
READ_ONLY: Final = "SET default_transaction_read_only = on"
# Counts the catalog rows that the transaction has written, which every schema change increases.
EFFECTS_OF_CODE: Final = (
    "SELECT sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid) "
    "+ pg_stat_get_xact_tuples_deleted(oid)) FROM unnest('{pg_class,pg_proc,pg_type,pg_attribute,pg_constraint,"
    "pg_trigger,pg_index,pg_namespace,pg_enum,pg_rewrite,pg_policy,pg_attrdef,pg_sequence,pg_extension,"
    "pg_description}'::regclass[]) AS oid"
)

_ADD: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.add(kind text, relation oid, before text, after text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    held text := current_setting('raftlog.rows', true);
    path text := coalesce(current_setting('raftlog.path', true), '');
    number bigint;
BEGIN
    IF held IS NULL OR held = '' THEN
        RAISE EXCEPTION USING ERRCODE = '{NOT_CAPTURING}', MESSAGE =
            format('table %s is replicated by raftlog: write to it through Django, with the raftlog backend',
                   relation::regclass);
    END IF;
    IF held = '-' OR kind <> 'S' AND current_setting('raftlog.rows_left', true) = '-' THEN  -- replicated as SQL
        RETURN;
    END IF;
    IF held = '+' THEN  -- the first change since the last read: notify the client
        RAISE INFO USING ERRCODE = '{CAPTURED}', MESSAGE = '';
    END IF;
    held := held || kind || relation || ' ' || coalesce(length(before), 0) || ' ' || coalesce(length(after), 0) || ' '
        || length(path) || ' ' || coalesce(before, '') || coalesce(after, '') || path;
    IF length(held) > {_BUFFER} THEN
        number := nextval('raftlog.chunks');
        RAISE INFO USING ERRCODE = '{CAPTURED}',
            MESSAGE = number || ' ' || coalesce(current_setting('raftlog.chunk', true), '') || ' ' || held;
        PERFORM set_config('raftlog.chunk', number::text, true);
        held := '=';  -- the changes so far have been sent
    END IF;
    PERFORM set_config('raftlog.rows', held, true);
END $$"""

_CAPTURE: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.capture() RETURNS trigger LANGUAGE plpgsql {_SETTINGS} AS $$
BEGIN
    PERFORM raftlog.add(left(TG_OP, 1), TG_RELID, OLD::text, NEW::text);
    RETURN NULL;
END $$"""

# It keeps the caller's search_path, because planning its query reads the functions in the table's indexes.
_CAPTURE_TRUNCATE: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.capture_truncate() RETURNS trigger LANGUAGE plpgsql
{_SETTINGS.replace("SET search_path = 'pg_catalog'", "")} AS $$
DECLARE
    image text;
BEGIN
    PERFORM raftlog.add('T', TG_RELID, NULL, NULL);
    IF current_setting('raftlog.rows_left', true) = '-' THEN  -- replicated as SQL
        RETURN NULL;
    END IF;
    FOR image IN EXECUTE format('SELECT raftlog.row_text(t.*) FROM ONLY %s AS t', TG_RELID::regclass) LOOP
        PERFORM raftlog.add('D', TG_RELID, image, NULL);
    END LOOP;
    RETURN NULL;
END $$"""

# The text of a value such as a regclass depends on the search_path, and apply runs under that of the origin.
_ROW_TEXT: Final = """
CREATE OR REPLACE FUNCTION raftlog.row_text(value anyelement) RETURNS text LANGUAGE plpgsql STABLE
SET search_path = pg_catalog AS 'BEGIN RETURN value::text; END'"""

# Stops a statement after `raftlog.rows_left` rows, so that it can be replicated as SQL (rule: large statements).
_COUNT_DOWN: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.count_down() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF set_config('raftlog.rows_left', (current_setting('raftlog.rows_left')::int - 1)::text, true) = '-1' THEN
        RAISE EXCEPTION USING ERRCODE = '{MANY_ROWS}', MESSAGE = 'raftlog restarts this statement, which is large';
    END IF;
    RETURN true;
END $$"""

# The trigger runs after its statement, but its WHEN clause as each row is written. That clause also notes the
# search_path, because raftlog.capture() has its own.
_WHEN: Final = """WHEN (CASE WHEN current_setting('raftlog.rows_left', true) = '-' THEN false
    WHEN coalesce(current_setting('raftlog.rows_left', true), '') <> '' AND NOT raftlog.count_down() THEN false
    ELSE set_config('raftlog.path', current_schemas(false)::text, true) IS NOT NULL END)""".replace("'", "''")

_WATCH: Final = """
CREATE OR REPLACE FUNCTION raftlog.watch() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(current_setting('raftlog.rows', true), '') = '' THEN
        PERFORM nextval('raftlog.edits');
    END IF;
    RETURN NULL;
END $$"""

# Fails a statement whose result is not the predicted one (apply/pipeline.py).
_MISPREDICTED: Final = """
CREATE OR REPLACE FUNCTION raftlog.mispredicted() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'an entry may conflict, so raftlog applies this batch again, one statement at a time';
END $$"""

# Called after each schema statement: new tables get their triggers. A project's own triggers and rules must fire only
# where a transaction runs. So ENABLE ALWAYS becomes ENABLE, and ENABLE REPLICA becomes DISABLE.
_INSTALL: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.install() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    made regclass;
    own record;
BEGIN
    FOR made IN
        SELECT c.oid FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE {REPLICATED}
            AND NOT EXISTS (SELECT 1 FROM pg_trigger t WHERE t.tgrelid = c.oid AND t.tgname = 'raftlog_capture')
    LOOP
        EXECUTE format('CREATE TRIGGER raftlog_capture AFTER INSERT OR UPDATE OR DELETE ON %s '
                       'FOR EACH ROW {_WHEN} EXECUTE FUNCTION raftlog.capture()', made);
        EXECUTE format('CREATE TRIGGER raftlog_truncate BEFORE TRUNCATE ON %s '
                       'FOR EACH STATEMENT EXECUTE FUNCTION raftlog.capture_truncate()', made);
        EXECUTE format('CREATE TRIGGER raftlog_watch AFTER INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s '
                       'FOR EACH STATEMENT EXECUTE FUNCTION raftlog.watch()', made);
        EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER raftlog_watch', made);
    END LOOP;
    FOR own IN
        SELECT tgrelid::regclass AS of, tgname AS name, tgenabled AS fires, 'TRIGGER' AS kind FROM pg_trigger
        WHERE tgenabled IN ('A', 'R') AND NOT tgisinternal AND tgname <> 'raftlog_watch'
        UNION ALL SELECT ev_class::regclass, rulename, ev_enabled, 'RULE' FROM pg_rewrite WHERE ev_enabled IN ('A', 'R')
    LOOP
        EXECUTE format('ALTER TABLE %s %s %s %I', own.of, CASE own.fires WHEN 'A' THEN 'ENABLE' ELSE 'DISABLE' END,
                       own.kind, own.name);
    END LOOP;
END $$"""

_COMMANDS: Final = (  # see state_machine/commands/queued.py
    "CREATE TABLE IF NOT EXISTS raftlog_commands (key bytea PRIMARY KEY, entry_index bigint NOT NULL, "
    "term bigint NOT NULL, log_time bigint NOT NULL, payload bytea NOT NULL)"
)

_STATEMENTS: Final = (
    *(_ADD, _CAPTURE, _CAPTURE_TRUNCATE, _ROW_TEXT, _COUNT_DOWN, _WATCH, _INSTALL, _MISPREDICTED),
    *gate.OBJECTS,
    *sequences.FUNCTIONS,
    *rewriting.STATEMENTS,
    notifications.FUNCTION,
    _COMMANDS,
)
# A digest of the functions that exist, and the schema's comment.
_FUNCTIONS: Final = """
SELECT encode(sha256(textsend(string_agg(concat(proname, prosrc, proconfig), '' ORDER BY proname, prosrc))), 'hex'),
    obj_description('raftlog'::regnamespace, 'pg_namespace')
FROM pg_proc WHERE pronamespace = 'raftlog'::regnamespace"""

# Compressing fragments would take longer than applying them. ALTER TABLE waits for all readers, so it runs only once.
_UNCOMPRESSED: Final = """DO $$ BEGIN
    IF (SELECT attstorage FROM pg_attribute WHERE attrelid = 'raftlog_fragments'::regclass AND attname = 'data') <> 'e'
    THEN ALTER TABLE raftlog_fragments ALTER data SET STORAGE EXTERNAL; END IF;
END $$"""

# A project may write under another role (SET ROLE), and raftlog's triggers must still work.
_GRANTS: Final = (
    "GRANT USAGE ON SCHEMA raftlog TO PUBLIC; GRANT USAGE, SELECT ON ALL SEQUENCES IN SCHEMA raftlog TO PUBLIC; "
    "GRANT SELECT ON raftlog_tables, raftlog_rows TO PUBLIC; "
    # Not the results of commands.
    "GRANT SELECT (tableoid, cluster_id, versions, feature_version) ON raftlog_appliedindex TO PUBLIC"
)


_OWN_SCHEMA: Final = (
    "SELECT coalesce((SELECT n.nspname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace "
    "WHERE c.relname = 'raftlog_appliedindex' AND c.relkind = 'r' "
    "ORDER BY n.nspname LIKE 'raftlog\\_%', c.oid LIMIT 1), current_schema(), 'public')"
)
# A unique name for the database. It changes when the server restarts, because OIDs may then have been reused.
_DATABASE: Final = (
    "concat_ws(' ', (SELECT oid FROM pg_database WHERE datname = current_database()), "
    "extract(epoch FROM pg_postmaster_start_time()))"
)


@contextmanager
def transaction_block(cursor: psycopg.Cursor, begin: str) -> Iterator[None]:
    """Run the block in one of raftlog's own transactions, which is committed on this server alone."""
    cursor.execute(begin)
    try:
        yield
        cursor.execute("COMMIT")
    except BaseException:
        if not cursor.connection.closed:
            cursor.execute("ROLLBACK")
        raise


def own_schema(cursor: psycopg.Cursor) -> str:
    """The schema of raftlog's tables: the project's own one, whatever the session's search_path is."""
    return str(cursor.execute(_OWN_SCHEMA).fetchall()[0][0])


def start_session(cursor: psycopg.Cursor) -> tuple[str, str, bool]:
    """Set up a new connection. Returns own_schema(), a name for the database, and whether it has a pooler.

    A pooler announces a process ID of its own. Its mode cannot be detected, so no setting may be left in its sessions.
    """
    is_own = f"pg_backend_pid() = {cursor.connection.info.backend_pid}"
    read_only = f"CASE WHEN {is_own} THEN set_config('default_transaction_read_only', 'on', false) END"
    ((schema, database, is_set),) = cursor.execute(f"{_OWN_SCHEMA}, {_DATABASE}, {read_only}".encode()).fetchall()
    return schema, database, is_set is None


def _make_functions(cursor: psycopg.Cursor) -> None:
    """Leave the functions alone if the schema's comment shows that they are current.

    Replacing one may wait for a migration that has used it in a trigger, while that migration waits for this node.
    """
    wanted = sha256("".join(_STATEMENTS).encode()).hexdigest()
    ((found, noted),) = cursor.execute(_FUNCTIONS).fetchall()
    is_current = noted == f"{wanted} {found}"
    for statement in _STATEMENTS:
        if not (is_current and statement.lstrip().startswith("CREATE OR REPLACE FUNCTION")):
            cursor.execute(statement.encode())
    if not is_current:
        ((found, _),) = cursor.execute(_FUNCTIONS).fetchall()
        cursor.execute(f"COMMENT ON SCHEMA raftlog IS '{wanted} {found}'".encode())


def make_tables(cursor: psycopg.Cursor, make_versions: Callable[[], None]) -> None:
    """Create any of raftlog's tables, functions and triggers that are missing. Call outside a transaction."""
    with transaction_block(cursor, "BEGIN READ WRITE"):
        cursor.execute("SET LOCAL client_min_messages = warning")
        cursor.execute(f"SELECT pg_advisory_xact_lock({ADVISORY_KEY})")
        in_own_schema = "SELECT set_config('search_path', quote_ident(%s), true)", (own_schema(cursor),)
        cursor.execute(*in_own_schema)
        cursor.execute("CREATE SCHEMA IF NOT EXISTS raftlog")
        cursor.execute("CREATE SEQUENCE IF NOT EXISTS raftlog.chunks")
        cursor.execute("CREATE SEQUENCE IF NOT EXISTS raftlog.edits")
        _make_functions(cursor)
        cursor.execute("SELECT raftlog.install()")
        rewriting.rewrite_definitions(cursor)
        make_versions()
        cursor.execute(f"{gate.SCHEMA_CHANGES} WHERE raftlog.schema_version() IS NULL".encode())
        cursor.execute(*in_own_schema)
        cursor.execute(_UNCOMPRESSED)
        cursor.execute(_GRANTS)
