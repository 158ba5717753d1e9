"""One statement from the application, and the ways to send it through the application's cursor."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.pq.abc import PGresult

from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.capture.triggers import NOT_CAPTURING
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql import rewriting
from raftlog.backends.postgresql.sql.statements import StatementInfo
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.statements import StatementKind

# Gives the application's cursor a result without rows, for a statement that raftlog has run in another form.
NO_RESULT: Final = "SET LOCAL raftlog.rows_left = ''"

# Runs SQL with its parameters on the application's cursor, bypassing the interceptor.
type Send = Callable[[str, Any], object]


def merge_parameters(connection: psycopg.Connection[Any], sql: str, parameters: Any) -> str:
    """Return the SQL with its parameters interpolated."""
    if parameters is None:
        return sql
    return psycopg.ClientCursor(connection).mogrify(sql, parameters)


def raise_if_not_captured(error: psycopg.Error) -> None:
    """Raise NotReplicable if the error comes from a trigger that could not capture a row."""
    if error.sqlstate == NOT_CAPTURING:
        raise NotReplicable(str(error.diag.message_primary)) from None


class Call(NamedTuple):
    """A call of execute() or executemany()."""

    sql: str
    parameters: Any
    info: StatementInfo
    connection: psycopg.Connection[Any]  # the application's, to this host's server
    cursor: Any  # the application's: a cursor of psycopg with the mixin GuardedCursor
    send: Send
    is_many: bool = False  # executemany(): only `send` has the parameters
    is_part: bool = False  # of a string of several statements, whose `send` collects each result

    def merged_sql(self) -> str:
        return merge_parameters(self.connection, self.sql, self.parameters)

    def with_sql(self, sql: str) -> Call:
        """Return a call of other SQL, which has no parameters."""
        return self._replace(sql=sql, parameters=None)

    def as_kind(self, kind: StatementKind) -> Call:
        return self._replace(info=replace(self.info, kind=kind))

    def run_in(self, session: Session) -> None:
        """Send the statement on its own, with its notifications rewritten."""
        self.cursor.use_session(session)
        try:
            if not self.info.is_rewritten:
                self.send(self.sql, self.parameters)
            elif self.info.word == "NOTIFY" and not self.is_many:  # a NOTIFY becomes a query, but must not return a row
                session.run(rewriting.rewritten(self.merged_sql()))
                self.send(NO_RESULT, None)
            else:
                self.send(rewriting.rewritten(self.sql), self.parameters)
        except psycopg.Error as error:
            raise_if_not_captured(error)
            raise

    @property
    def can_share_message(self) -> bool:
        """Whether run_between() is possible. Without client-side binding, a message has only one statement."""
        return isinstance(self.cursor, psycopg.ClientCursor) and not (self.is_many or self.is_part)

    def run_between(self, before: str, after: Sequence[str]) -> list[PGresult]:
        """Send the statement in one message with raftlog's own, which saves round trips to the primary.

        The cursor must use the right database session already, and ends up as if only the statement had run. Each item
        of `after` is a single statement, and their results are returned.

        An error with a position quotes raftlog's statements too, so the caller should then use run_in().
        """
        cursor = self.cursor
        statement = self.sql if self.parameters is None else cursor.mogrify(self.sql, self.parameters)
        self.send(f"{before}; {statement}\n; {'; '.join(after)}", None)  # the statement may end with a comment

        own_result, *results_after = psycopg_internals.results_of(cursor)[-len(after) - 1 :]
        psycopg_internals.set_results(cursor, [own_result])
        psycopg_internals.set_logged_query(cursor, statement.encode(psycopg_internals.encoding_of(cursor)))
        return results_after
