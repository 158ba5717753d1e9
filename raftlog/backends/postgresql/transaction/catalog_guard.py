"""Refuses a transaction that has changed the catalogs where raftlog was not looking (rule: unobserved schema changes).

A statement's text cannot reveal every function that it reaches. The server counts the catalog rows that a database
session writes, so the count must stay the same from the transaction's beginning to its commit, except during the
statements whose effects raftlog examines. The count includes the session's recent transactions and whatever was rolled
back, but never falls within a transaction.

Counting takes time, so the guard is *idle* while the database has no function through which the schema could change.

Runs in the connection's thread, inside its transaction.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.backends.postgresql.catalog.catalog_changes import COUNT_WRITES
from raftlog.backends.postgresql.catalog.table_schema import ANY_FUNCTION
from raftlog.backends.postgresql.sessions.router import Begun
from raftlog.client.rejections import retry_error
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.files import load_sql

_UNKNOWN_SETTING: Final = "raftlog.unobserved_schema_change"
_SQL: Final = load_sql(__name__, count_writes=COUNT_WRITES, any_function=ANY_FUNCTION, unknown_setting=_UNKNOWN_SETTING)
# A single write has these before and after its statement.
REMEMBER_COUNT: Final = _SQL["remember_count"]
CHECK_REMEMBERED: Final = _SQL["check"].format(expected=_SQL["remembered_count"])

REFUSAL: Final = (
    "the transaction cannot commit, because it has changed the schema in a way that other hosts would miss: in a "
    "function that was called indirectly, such as by an operator, a cursor or a function that is not VOLATILE. "
    "Make that change in a statement of its own, or call its function by name"
)


def is_refusal(error: psycopg.Error) -> bool:
    """Return whether a check has failed with this error."""
    return isinstance(error, errors.UndefinedObject) and _UNKNOWN_SETTING in (error.diag.message_primary or "")


def raise_if_refused(error: psycopg.Error) -> None:
    if is_refusal(error):
        raise NotReplicable(REFUSAL) from None


class CatalogGuard:
    """Checks that one transaction writes to the catalogs only in statements that raftlog observes."""

    def __init__(self, begun: Begun) -> None:
        self._session = begun.session
        self._first_version = begun.schema_version
        self._expected = begun.catalog_writes  # None is an unknown count, with which the check fails
        self._is_idle = begun.catalog_writes is None
        self._is_paused = False

    @property
    def checks(self) -> list[str]:
        """The queries that fail after an unobserved change. Call check_still_idle() after them."""
        if self._is_idle:
            return []
        return [_SQL["check"].format(expected="NULL" if self._expected is None else self._expected)]

    @property
    def checks_without_writes(self) -> list[str]:
        """The queries that detect an unobserved change in a transaction whose statements have only read.

        Unlike `checks`, they need no call of check_still_idle().
        """
        return self.checks or [_SQL["check_without_count"].format(version=self._first_version)]

    def check_still_idle(self, schema_version: int | None) -> None:
        """Raise a conflict if the transaction may have used a first function that another one has added meanwhile."""
        if not self._is_idle or schema_version == self._first_version:
            return
        session = self._session
        is_prepared = session.status is TransactionStatus.IDLE  # the count then leaves the transaction out
        if (is_prepared or session.fetch_value(COUNT_WRITES)) and session.fetch_value(_SQL["may_have_functions"]):
            raise retry_error("a migration may have added the database's first function while the transaction ran")

    @contextmanager
    def allowing_changes(self) -> Iterator[None]:
        """Let the block change the catalogs, after checking that there has been no unobserved change.

        Use this for a statement whose changes are replicated, refused, or meant for this server only.
        """
        if self._is_paused:  # an outer block covers this one
            yield
            return
        try:
            for check in self.checks:
                self._session.run(check)
        except psycopg.Error as error:
            raise_if_refused(error)
            raise
        self._pause()
        try:
            yield
        finally:
            self.resume()

    def pause_if_unchanged(self, count: int) -> None:
        """Pause the guard as allowing_changes() does, given a count of catalog writes that the caller has just read.

        After an unobserved change, the guard stays in force, so that the commit fails.
        """
        if self._is_idle or count == self._expected:
            self._pause()

    def _pause(self) -> None:
        if self._is_idle:  # the statement may create a function, so counting begins here
            self.check_still_idle(self._session.fetch_value("SELECT raftlog.schema_version()"))
            self._is_idle = False
        self._expected = None
        self._is_paused = True

    def resume(self, count: int | None = None) -> None:
        """End a pause. In an aborted transaction, which cannot read the count, call this again after the rollback."""
        if self._is_paused and self._session.status is TransactionStatus.INTRANS:
            self._expected = self._session.fetch_value(COUNT_WRITES) if count is None else count
            self._is_paused = False
