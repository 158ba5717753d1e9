"""The server's side of change capture: the triggers of each replicated table, in triggers.sql (rule: capture).

An AFTER trigger's function runs once its statement has ended, when other triggers may already have changed the row
again. The trigger's WHEN clause runs as the row is written. The capture therefore happens in that clause, which is
always false.

Each change is sent to the client as an INFO message, and the client keeps them on a stack (stack.py). The setting
`raftlog.capture` names the top of that stack. PostgreSQL restores a setting on every kind of rollback, so the setting
tells the client which changes have survived. The setting's values are:

    HEIGHT:HASH   the number of changes, and a hash that covers all of them. Any buffered rows follow
    off           nothing is captured, because the log is being applied
    (empty)       this is another program's transaction, so writing to a replicated table is an error

Of consecutive rows with the same kind of change, table and search path (`raftlog.last_change`), the first is sent at
once, so that the client always knows whether a transaction has written. The others are buffered, and are sent together
when the buffer is full, before any other change, or when the client asks for the top. The buffer is part of
`raftlog.capture`, so a rollback restores both together, and a value with unsent rows is never on the stack.

The triggers are enabled ALWAYS, so neither session_replication_role nor a subscription bypasses them.

Another setting, `raftlog.rows_left`, is about one statement (rule: large statements). The value is the number of rows
that the statement may still change, `off` if the statement is replicated as SQL instead of as rows, and otherwise
empty. During a schema statement the value is `schema`, and a truncated table is then reported without its rows.
"""

from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.capture.stack import EMPTY
from raftlog.backends.postgresql.catalog.settings import BY_INDEX, call
from raftlog.backends.postgresql.catalog.table_schema import HAS_OWN_TRIGGER, IS_PROJECT_TABLE, OWN_TRIGGERS_SQL
from raftlog.backends.postgresql.sql.row_text import CANONICAL_OUTPUT, SEPARATOR
from raftlog.sql.files import load_sql

# SQLSTATEs of the triggers' messages and errors.
CAPTURED: Final = "RL000"
NOT_CAPTURING: Final = "RL001"
MANY_ROWS: Final = "RL002"

SWITCH_OFF: Final = "SET LOCAL raftlog.capture = off"
BUFFER_BYTES: Final = 8_000  # each row copies the buffer, so a larger one costs more than the messages that it saves

_CANONICAL_TEXT: Final = " ".join(
    f"SET {name} = '{value}'" for name, value in CANONICAL_OUTPUT.items() if name != "search_path"
)

_SQL: Final = load_sql(
    __name__,
    not_capturing=NOT_CAPTURING,
    captured=CAPTURED,
    empty=EMPTY,
    separator=f"chr({ord(SEPARATOR)})",
    buffer_bytes=BUFFER_BYTES,
    canonical_text=_CANONICAL_TEXT,
    many_rows=MANY_ROWS,
    is_project_table=IS_PROJECT_TABLE,
    own_trigger_names=OWN_TRIGGERS_SQL,
    has_own_trigger=HAS_OWN_TRIGGER,
    by_index=BY_INDEX,
)


FUNCTIONS: Final = (
    _SQL["add"],
    _SQL["flush"],
    _SQL["capture_row"],
    _SQL["no_op"],
    _SQL["capture_truncate"],
    _SQL["row_text"],
    _SQL["install"],
)


def install(cursor: psycopg.Cursor[Any], added: list[str] | None, relations: list[int] | None = None) -> None:
    """Repair the triggers of the replicated tables, and give them to those `added`, or to all tables if that is None.

    The names are in SQL (rule: replicated tables). `relations` limits the work to those of a Scope.
    """
    call(cursor, "raftlog.install(%s::regclass[], %s::oid[])", added, relations)
