"""Creates the objects that raftlog keeps in a PostgreSQL database, and grants their use (rule: least privilege).

The functions are in the `raftlog` schema, and the tables (`raftlog_…`) in the project's own.

These functions run in the connection's thread. make_tables() holds the advisory lock ADVISORY_KEY.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from typing import Final, NamedTuple

import psycopg

from raftlog.backends.postgresql.capture import effects, notifications, sequences, triggers
from raftlog.backends.postgresql.catalog import catalog_changes, definitions, new_objects, scope, table_states
from raftlog.backends.postgresql.gate import gate, probe
from raftlog.backends.postgresql.sql import rewriting
from raftlog.backends.postgresql.sql.row_text import CANONICAL
from raftlog.sql.files import load_sql

# An advisory lock for the connection that creates the tables, or that applies its own entries.
ADVISORY_KEY: Final = 0x7261_6674_6C6F_6701

# Until the transaction ends, rows have the same text as on every host, and are read as the role that has logged in.
SET_CANONICAL: Final = "SET LOCAL role = none; " + "; ".join(
    f"SET LOCAL {name} = '{value}'" for name, value in CANONICAL.items() if name != "search_path"
)

_SQL: Final = load_sql(__name__)
IDLE_TIMEOUT: Final = _SQL["idle_timeout"]
SUSPEND_EVENT_TRIGGERS: Final = _SQL["suspend_event_triggers"]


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
    """Return the schema of raftlog's tables, which is the project's own, whatever the session's search_path is."""
    return str(cursor.execute(f"SELECT {_SQL['project_schema']}".encode()).fetchall()[0][0])


class SessionInfo(NamedTuple):
    """What a new session needs to know about its server."""

    project_schema: str  # see own_schema()
    database: str  # a unique name. The name changes when the server restarts, because OIDs may then have been reused
    # The pooler's mode cannot be detected, so no setting may be left in the pooler's database sessions.
    has_pooler: bool
    idle_timeout: float  # idle_session_timeout, in seconds


def describe_session(cursor: psycopg.Cursor, then: str = "") -> SessionInfo:
    """Ask the server about a new session, usually with one message, which also runs the statements in `then`."""
    sql = f"{_SQL['describe_session']};{then}".encode(cursor.connection.info.encoding)
    ((schemas, database_oid, started_at, pid, idle_timeout),) = cursor.execute(sql).fetchall()
    is_plain = len(schemas) == 1 and not schemas[0].startswith('"')
    return SessionInfo(
        project_schema=schemas[0] if is_plain else own_schema(cursor),
        database=f"{database_oid} {started_at.hex()}",
        has_pooler=pid != cursor.connection.pgconn.backend_pid,  # a pooler announces a process ID of its own
        idle_timeout=0.0 if idle_timeout == "0" else cursor.execute(f"SELECT {IDLE_TIMEOUT}".encode()).fetchall()[0][0],
    )


def _make_functions(cursor: psycopg.Cursor, schema: str) -> None:
    """Create or replace raftlog's functions, unless the schema's comment shows that they are current.

    Replacing one may wait for a migration that has used the function in a trigger, while that migration waits for this
    node.
    """
    statements = (
        *triggers.FUNCTIONS,
        *gate.create_statements(schema),
        *probe.create_statements(schema),
        *sequences.FUNCTIONS,
        *effects.FUNCTIONS,
        *catalog_changes.FUNCTIONS,
        *definitions.FUNCTIONS,
        *scope.FUNCTIONS,
        table_states.FUNCTION,
        new_objects.FUNCTION,
        *rewriting.STATEMENTS,
        notifications.FUNCTION,
        _SQL["mispredicted_function"],
    )
    wanted = sha256("".join([*statements, _SQL["grants"]]).encode()).hexdigest()
    ((found, noted),) = cursor.execute(_SQL["functions_digest"]).fetchall()
    is_current = noted == f"{wanted} {found}"
    for statement in statements:
        if not (is_current and statement.lstrip().startswith("CREATE OR REPLACE FUNCTION")):
            cursor.execute(statement.encode())
    if not is_current:
        cursor.execute(_SQL["grants"])
        ((found, _),) = cursor.execute(_SQL["functions_digest"]).fetchall()
        cursor.execute(f"COMMENT ON SCHEMA raftlog IS '{wanted} {found}'".encode())


def make_tables(cursor: psycopg.Cursor, make_versions: Callable[[], None]) -> None:
    """Create any of raftlog's tables, functions and triggers that are missing. Call outside a transaction."""
    with transaction_block(cursor, "BEGIN READ WRITE"):
        cursor.execute("SET LOCAL client_min_messages = warning")
        cursor.execute(SUSPEND_EVENT_TRIGGERS)
        cursor.execute(f"SELECT pg_advisory_xact_lock({ADVISORY_KEY})")
        schema = own_schema(cursor)
        _search_only(cursor, schema)
        ((is_new,),) = cursor.execute(_SQL["is_new_database"]).fetchall()
        cursor.execute("CREATE SCHEMA IF NOT EXISTS raftlog")
        _make_functions(cursor, schema)
        triggers.install(cursor, None if is_new else [])
        rewriting.rewrite_definitions(cursor)
        make_versions()
        cursor.execute(f"{gate.SCHEMA_CHANGES} WHERE raftlog.schema_version() IS NULL".encode())
        _search_only(cursor, schema)
        cursor.execute(_SQL["store_fragments_uncompressed"])
        cursor.execute(_SQL["metadata_grant"])


def _search_only(cursor: psycopg.Cursor, schema: str) -> None:
    cursor.execute("SELECT set_config('search_path', quote_ident(%s), true)", (schema,))
