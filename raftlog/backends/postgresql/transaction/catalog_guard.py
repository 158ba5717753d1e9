"""Refuses a transaction that has changed the catalogs where raftlog was not looking (rule: unobserved schema changes).

A statement's text cannot reveal every function that it reaches. The server counts the catalog rows that a database
session writes, so the count must stay the same from the transaction's beginning to its commit, except during the
statements whose effects raftlog examines. The count includes the session's recent transactions and whatever was rolled
back, but never falls within a transaction.

Runs in the connection's thread, inside its transaction.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.backends.postgresql.catalog.catalog_changes import COUNT_WRITES
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.files import load_sql

_UNKNOWN_SETTING: Final = "raftlog.unobserved_schema_change"
_SQL: Final = load_sql(__name__, count_writes=COUNT_WRITES, unknown_setting=_UNKNOWN_SETTING)
# A single write has these before and after its statement.
REMEMBER_COUNT: Final = _SQL["remember_count"]
CHECK_REMEMBERED: Final = _SQL["check"].format(expected=_SQL["remembered_count"])

REFUSAL: Final = (
    "the transaction cannot commit, because it has changed the schema in a way that other hosts would miss: in a "
    "function that was called indirectly, such as by an operator, a cursor or a function that is not VOLATILE, or by "
    "writing to a system catalog. Make that change in a statement of its own, or call its function by name"
)


def is_refusal(error: psycopg.Error) -> bool:
    """Return whether a check has failed with this error."""
    return isinstance(error, errors.UndefinedObject) and _UNKNOWN_SETTING in (error.diag.message_primary or "")


def raise_if_refused(error: psycopg.Error) -> None:
    if is_refusal(error):
        raise NotReplicable(REFUSAL) from None


class CatalogGuard:
    """The guard of one transaction. `count` is the result of COUNT_WRITES at its beginning."""

    def __init__(self, session: Session, count: int | None) -> None:
        self._session = session
        self._expected = count  # None is an unknown count, with which the check fails
        self._is_paused = False

    @property
    def check_sql(self) -> str:
        """The query that fails after an unobserved change."""
        return _SQL["check"].format(expected="NULL" if self._expected is None else self._expected)

    @contextmanager
    def allowing_changes(self) -> Iterator[None]:
        """Wrap a statement whose changes to the catalogs are replicated, refused, or meant for this server only."""
        if self._is_paused:  # an outer block covers this one
            yield
            return
        try:
            self._session.run(self.check_sql)
        except psycopg.Error as error:
            raise_if_refused(error)
            raise
        self._pause()
        try:
            yield
        finally:
            self.resume()

    def pause_if_unchanged(self, count: int) -> None:
        """Like the beginning of allowing_changes(), for a caller that has just read the count itself.

        After an unobserved change, the guard stays in force, so that the commit fails.
        """
        if count == self._expected:
            self._pause()

    def _pause(self) -> None:
        self._expected = None
        self._is_paused = True

    def resume(self, count: int | None = None) -> None:
        """End a pause. In an aborted transaction, which cannot read the count, call this again after the rollback."""
        if self._is_paused and self._session.status is TransactionStatus.INTRANS:
            self._expected = self._session.fetch_value(COUNT_WRITES) if count is None else count
            self._is_paused = False
