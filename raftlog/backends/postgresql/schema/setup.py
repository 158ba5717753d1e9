"""Creates the objects that raftlog keeps in a PostgreSQL database, and grants their use (rule: least privilege).

The functions are in the `raftlog` schema, and the tables (`raftlog_…`) in the project's own.

These functions run in the connection's thread. make_tables() holds the advisory lock ADVISORY_KEY.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import Final, NamedTuple

import psycopg

from raftlog.backends.postgresql.capture import effects, notifications, sequences, triggers
from raftlog.backends.postgresql.capture.row_text import CANONICAL
from raftlog.backends.postgresql.primary import gate, probe
from raftlog.backends.postgresql.schema import catalog_changes
from raftlog.backends.postgresql.sql import rewriting

# An advisory lock for the connection that creates the tables, or that applies its own entries.
ADVISORY_KEY: Final = 0x7261_6674_6C6F_6701

# Until the transaction ends, rows have the same text as on every other host, and are read as the role that has logged in.
SET_CANONICAL: Final = "SET LOCAL role = none; " + "; ".join(
    f"SET LOCAL {name} = '{value}'" for name, value in CANONICAL.items() if name != "search_path"
)

# Fails a statement whose result is not the predicted one (apply/pipeline.py).
_MISPREDICTED: Final = """
CREATE OR REPLACE FUNCTION raftlog.mispredicted() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'an entry may conflict, so raftlog applies this batch again, one statement at a time';
END $$"""

_COMMANDS: Final = (  # see apply/queued_commands.py
    "CREATE TABLE IF NOT EXISTS raftlog_commands (key bytea PRIMARY KEY, entry_index bigint NOT NULL, "
    "term bigint NOT NULL, log_time bigint NOT NULL, payload bytea NOT NULL)"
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

# Any role may run transactions through raftlog, and needs these. None lets it do more than its privileges allow.
# The other functions and tables are for the node, and for raftlog's SECURITY DEFINER functions.
_GRANTS: Final = """
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA raftlog FROM PUBLIC;
GRANT USAGE ON SCHEMA raftlog TO PUBLIC;
GRANT EXECUTE ON FUNCTION
    raftlog.add, raftlog.capture_row, raftlog.capture_truncate, raftlog.no_op, raftlog.row_text, raftlog.install,
    raftlog.pg_notify, raftlog.rewritten, raftlog.catalog_counts, raftlog.catalog_state,
    raftlog.enter, raftlog.schema_version, raftlog.transaction_effects, raftlog.mark, raftlog.await_release,
    raftlog.require_open, raftlog.admit, raftlog.probe
TO PUBLIC"""
# The other columns have the results of commands, which may be confidential.
_METADATA_GRANT: Final = """
GRANT SELECT (tableoid, id, applied_index, cluster_id, versions, feature_version) ON raftlog_appliedindex TO PUBLIC"""


# The schema that has raftlog's tables or, before they exist, the one that will have them.
_PROJECT_SCHEMA: Final = r"""
coalesce(
    (
        SELECT n.nspname
        FROM pg_class c
        JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relname = 'raftlog_appliedindex' AND c.relkind = 'r'
        ORDER BY n.nspname LIKE 'raftlog\_%', c.oid
        LIMIT 1
    ),
    current_schema(),
    'public'
)"""
# In seconds.
IDLE_TIMEOUT: Final = "extract(epoch FROM current_setting('idle_session_timeout')::interval)::float"
# Returns the parts of a SessionInfo.
_DESCRIBE_SESSION: Final = f"""
SELECT {_PROJECT_SCHEMA}, concat_ws(' ', (SELECT oid FROM pg_database WHERE datname = current_database()),
extract(epoch FROM pg_postmaster_start_time())), pg_backend_pid(), {IDLE_TIMEOUT}"""


@contextmanager
def transaction_block(cursor: psycopg.Cursor, begin: str) -> Iterator[None]:
    """Run the block in one of raftlog's own transactions, which is committed only on this server."""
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
    return str(cursor.execute(f"SELECT {_PROJECT_SCHEMA}".encode()).fetchall()[0][0])


class SessionInfo(NamedTuple):
    """What a new session needs to know about its server."""

    project_schema: str  # see own_schema()
    database: str  # a unique name. It changes when the server restarts, because OIDs may then have been reused
    has_pooler: bool  # its mode cannot be detected, so no setting may be left in its sessions
    idle_timeout: float  # idle_session_timeout, in seconds


def describe_session(cursor: psycopg.Cursor) -> SessionInfo:
    ((schema, database, pid, idle_timeout),) = cursor.execute(_DESCRIBE_SESSION.encode()).fetchall()
    has_pooler = pid != cursor.connection.pgconn.backend_pid  # a pooler announces a process ID of its own
    return SessionInfo(schema, database, has_pooler, idle_timeout)


def _make_functions(cursor: psycopg.Cursor, schema: str) -> None:
    """Replace no function if the schema's comment shows that they are current.

    Replacing one may wait for a migration that has used it in a trigger, while that migration waits for this node.
    """
    statements = (
        *triggers.FUNCTIONS,
        *gate.objects(schema),
        *probe.objects(schema),
        *sequences.FUNCTIONS,
        *effects.FUNCTIONS,
        *catalog_changes.FUNCTIONS,
        *rewriting.STATEMENTS,
        notifications.FUNCTION,
        _MISPREDICTED,
        _COMMANDS,
    )
    wanted = sha256("".join([*statements, _GRANTS]).encode()).hexdigest()
    ((found, noted),) = cursor.execute(_FUNCTIONS).fetchall()
    is_current = noted == f"{wanted} {found}"
    for statement in statements:
        if not (is_current and statement.lstrip().startswith("CREATE OR REPLACE FUNCTION")):
            cursor.execute(statement.encode())
    if not is_current:
        cursor.execute(_GRANTS)
        ((found, _),) = cursor.execute(_FUNCTIONS).fetchall()
        cursor.execute(f"COMMENT ON SCHEMA raftlog IS '{wanted} {found}'".encode())


def make_tables(cursor: psycopg.Cursor, make_versions: Callable[[], None]) -> None:
    """Create any of raftlog's tables, functions and triggers that are missing. Call outside a transaction."""
    with transaction_block(cursor, "BEGIN READ WRITE"):
        cursor.execute("SET LOCAL client_min_messages = warning")
        cursor.execute(f"SELECT pg_advisory_xact_lock({ADVISORY_KEY})")
        schema = own_schema(cursor)
        _search_only(cursor, schema)
        cursor.execute("CREATE SCHEMA IF NOT EXISTS raftlog")
        _make_functions(cursor, schema)
        cursor.execute("SELECT raftlog.install()")
        rewriting.rewrite_definitions(cursor)
        make_versions()
        cursor.execute(f"{gate.SCHEMA_CHANGES} WHERE raftlog.schema_version() IS NULL".encode())
        _search_only(cursor, schema)
        cursor.execute(_UNCOMPRESSED)
        cursor.execute(_METADATA_GRANT)


def _search_only(cursor: psycopg.Cursor, schema: str) -> None:
    cursor.execute("SELECT set_config('search_path', quote_ident(%s), true)", (schema,))
