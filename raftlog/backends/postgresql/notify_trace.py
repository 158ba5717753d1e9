"""Refuses a notification that was not rewritten (rewriting.py), which the local rollback would discard unnoticed.

With trace_notify, the server reports the channel of each NOTIFY in a debug message, but not its payload. Tracing costs
two round trips, so it is enabled only for a statement that may reach *opaque* code, whose source cannot rule one out.

Runs in the connection's thread, without a lock. Rule: notifications.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, Final

import psycopg
from psycopg.errors import Diagnostic, RaiseException
from psycopg.pq import TransactionStatus

from raftlog.backends.postgresql.lock_functions import ABORT
from raftlog.backends.postgresql.pooling import read_only
from raftlog.backends.postgresql.sequence_plan import Graph
from raftlog.backends.postgresql.statements import StatementInfo
from raftlog.backends.statements import Kind
from raftlog.client.exceptions import NotReplicable

# The opaque functions, and the relations with an expression that still calls pg_notify(), whose OID is 3036. The two
# libraries are left out because column defaults often use them.
_OPAQUE: Final = r"""
SELECT proname::text FROM pg_proc p JOIN pg_language l ON l.oid = prolang
WHERE p.oid >= 16384 AND pronamespace IS DISTINCT FROM to_regnamespace('raftlog') AND (
    prosrc ~* '\mnotify\M|(?<!raftlog\.)\mpg_notify\M' OR prosqlbody::text ~ ':funcid 3036 '
    OR provolatile = 'v' AND CASE WHEN lanname IN ('sql', 'plpgsql') THEN prosrc ~* '\mexecute\M|\mquery_to_xml'
        ELSE coalesce(probin, '') !~ '\m(uuid-ossp|pgcrypto)$' END)
UNION SELECT relname::text FROM pg_class c JOIN (
    SELECT adrelid, adbin::text FROM pg_attrdef
    UNION ALL SELECT conrelid, conbin::text FROM pg_constraint WHERE contype = 'c'
    UNION ALL SELECT polrelid, concat(polqual, polwithcheck) FROM pg_policy
    UNION ALL SELECT tgrelid, tgqual::text FROM pg_trigger WHERE tgname NOT LIKE 'raftlog\_%'
    UNION ALL SELECT ev_class, ev_action::text FROM pg_rewrite WHERE oid >= 16384
) AS part (relation, tree) ON c.oid = relation WHERE tree ~ ':funcid 3036 |:utilityStmt \{NOTIFY'"""
_START: Final = """
SELECT level, trace, set_config('trace_notify', 'on', true),
    CASE WHEN level !~ '^debug' THEN set_config('client_min_messages', 'debug1', true) END
FROM current_setting('client_min_messages') AS level, current_setting('trace_notify') AS trace"""
# The statement may have set a level of its own.
_STOP: Final = """
SELECT set_config('trace_notify', %s, true),
    CASE WHEN current_setting('client_min_messages') = 'debug1' THEN set_config('client_min_messages', %s, true) END"""
# The severities that each value of client_min_messages withholds.
_WITHHELD: Final = {
    "log": ("DEBUG",),
    "info": ("DEBUG", "LOG"),
    "notice": ("DEBUG", "LOG"),
    "warning": ("DEBUG", "LOG", "NOTICE"),
    "error": ("DEBUG", "LOG", "NOTICE", "WARNING"),
}
_RUN_SQL: Final = frozenset({"query_to_xml", "query_to_xmlschema", "query_to_xml_and_xmlschema"})
_UNTRACED: Final = nullcontext()
_REFUSAL: Final = (
    "the notification on channel {!r} is refused, because it comes from code that raftlog cannot rewrite and would not "
    "reach the listeners on all hosts. Call pg_notify() from a SQL or PL/pgSQL function that this role owns instead"
)
_CURSOR_REFUSAL: Final = (
    "a server-side cursor cannot call {}(), because raftlog could not see a NOTIFY in that function while rows are "
    "fetched; fetch them all at once"
)


def _opaque(cursor: psycopg.Cursor[Any]) -> frozenset[str]:
    return frozenset(name for (name,) in cursor.execute(_OPAQUE).fetchall())


class NotifyTrace:
    """For one connection. `transaction` is its Transaction. The context managers raise NotReplicable."""

    def __init__(self, transaction: Any, cursor: psycopg.Cursor[Any]) -> None:
        self._transaction, self._cursor = transaction, cursor
        self.channels: list[str] = []  # of the traced statement's notifications

    def statement(self, info: StatementInfo, cursor: Any = None) -> AbstractContextManager[None]:
        """Wrap a statement in the open transaction."""
        return self._tracing() if self._is_traced(info, cursor) else _UNTRACED

    def deferred(self) -> AbstractContextManager[None]:
        """Wrap the deferred triggers."""
        return self._tracing() if self._transaction.schema.cached(_opaque) else _UNTRACED

    def reading(self, info: StatementInfo, cursor: Any = None) -> AbstractContextManager[None]:
        """Like read_only(). If the statement has calls, Transaction.look() must have loaded the schema."""
        if info.calls and not self._transaction.applies and self._is_traced(info, cursor):
            return self._tracing_alone()
        return read_only(self._cursor)

    def _is_traced(self, info: StatementInfo, cursor: Any) -> bool:
        schema = self._transaction.schema
        if info.word == "NOTIFY" or (info.kind is Kind.SESSION and "constraints" not in info.words):
            return False
        is_lazy = isinstance(cursor, psycopg.ServerCursor) or info.word == "DECLARE"
        if not is_lazy and (info.kind is Kind.CODE or not info.calls.isdisjoint(_RUN_SQL)):
            return True
        if not (opaque := schema.cached(_opaque)):
            return False
        if not is_lazy and (info.word in ("SET", "EXECUTE") or self._transaction.capture.has_statements):
            return True  # a migration would otherwise load the graph again after each of its statements
        reached = opaque & schema.cached(Graph).reached(info.sql)
        if is_lazy and (called := reached - (info.words - info.calls)) and not self._transaction.applies:
            raise NotReplicable(_CURSOR_REFUSAL.format(min(called)))
        return bool(reached) and not is_lazy

    @contextmanager
    def _tracing_alone(self) -> Iterator[None]:
        with read_only(self._cursor, in_transaction=True), self._tracing():
            yield

    @contextmanager
    def _tracing(self) -> Iterator[None]:
        connection, self.channels = self._cursor.connection, []
        ((level, trace, *_),) = self._cursor.execute(_START).fetchall()
        handlers = connection._notice_handlers

        def on_notice(notice: Diagnostic) -> None:
            if notice.source_function == "Async_Notify" and notice.severity_nonlocalized == "DEBUG":
                self.channels.append((notice.message_primary or "").removeprefix("Async_Notify(")[:-1])
            elif notice.severity_nonlocalized not in _WITHHELD.get(level, ()):
                for handler in handlers:
                    handler(notice)

        connection._notice_handlers = [on_notice]
        try:
            yield
        finally:
            try:
                if connection.pgconn.transaction_status == TransactionStatus.INTRANS:
                    self._cursor.execute(_STOP, (trace, level))
            finally:
                connection._notice_handlers = handlers
        if self._transaction.applies:  # every host sends a command's own. The batch ends, or they could be folded
            self._transaction.applier.notified.update((channel, "") for channel in self.channels)
        elif self.channels:
            with suppress(RaiseException):
                self._cursor.execute(ABORT)
            raise NotReplicable(_REFUSAL.format(self.channels[0]))
