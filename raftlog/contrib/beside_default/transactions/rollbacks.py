"""Fails a request that would be rolled back on only one of the two databases.

With ATOMIC_REQUESTS on the replicated alias, a view's writes need no block of their own. A plain atomic(), savepoint or
set_rollback() in that view still means only `default`. Which rollbacks will follow is unknown at the time of a write,
so the request fails at its end instead, before either database has committed.
"""

from bisect import bisect_left
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.transaction import TransactionManagementError

from raftlog.contrib.beside_default.django_internals.atomic_blocks import Origin, call_at_exit, origin_of
from raftlog.django_internals.handlers import wrapping_queries
from raftlog.django_internals.transactions import blocks_of_test_case, is_aborted, needs_rollback, open_blocks
from raftlog.sql.savepoints import SavepointStack

_WRITES: Final = "raftlog_request_writes"  # an attribute of the replicated connection


def note_write(replicated: Any) -> None:
    """Record a write that only a request's block covers. Call this before the write."""
    _writes_of(replicated).add()


def note_failure(replicated: Any) -> None:
    """Record that a replicated write has failed, so that the request fails too.

    If the view catches the error, the replicated block is rolled back silently, but the one on `default` is not.
    """
    if _depths_of_request(connections[DEFAULT_DB_ALIAS]):
        _writes_of(replicated).add(has_failed=True)


def _writes_of(replicated: Any) -> RequestWrites:
    if _WRITES not in vars(replicated):
        setattr(replicated, _WRITES, RequestWrites(replicated))
    writes: RequestWrites = getattr(replicated, _WRITES)
    return writes


class RequestWrites:
    """The writes that only a request's block covers, from the first of them until that block ends."""

    def __init__(self, replicated: Any) -> None:
        self._default, self._replicated = connections[DEFAULT_DB_ALIAS], replicated
        self._count = 0
        # The numbers of the writes that the replicated transaction has not undone, in ascending order.
        self._standing: list[int] = []
        # The first of those that has failed, or that a rollback on `default` has passed.
        self._first_lost: int | None = None
        self._watching = ExitStack()
        self._watch(self._default, self._on_rollback_of_default)
        self._watch(replicated, self._on_rollback_of_replicated)
        call_at_exit(replicated, _depths_of_request(replicated)[0], self, self._close)

    def add(self, *, has_failed: bool = False) -> None:
        number = self._count
        self._count += 1
        self._standing.append(number)
        if has_failed:
            self._lose(number)
        for connection in (self._default, self._replicated):  # either may have the inner block
            for depth in _depths_of_request(connection):
                call_at_exit(connection, depth, self._check, self._check)
        if self._default.in_atomic_block and not blocks_of_test_case(self._default):  # its rollback is no statement
            call_at_exit(self._default, 0, self, partial(self._on_end_of_transaction, number))

    def _watch(self, connection: Any, on_rollback: Callable[[int], None]) -> None:
        savepoints = SavepointStack()

        def follow(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]) -> Any:
            result = execute(sql, params, many, context)
            if (position := savepoints.follow(sql, connection, self._count)) < self._count:
                on_rollback(position)
            return result

        self._watching.enter_context(wrapping_queries(connection, follow, is_outermost=True))

    def _on_rollback_of_default(self, position: int) -> None:
        if (index := bisect_left(self._standing, position)) < len(self._standing):
            self._lose(self._standing[index])

    def _on_rollback_of_replicated(self, position: int) -> None:
        del self._standing[bisect_left(self._standing, position) :]
        if self._first_lost is not None and self._first_lost >= position:
            self._first_lost = None

    def _on_end_of_transaction(self, position: int, has_failed: bool) -> None:
        if has_failed or _will_roll_back(self._default):
            self._on_rollback_of_default(position)

    def _lose(self, number: int) -> None:
        self._first_lost = number if self._first_lost is None else min(self._first_lost, number)

    def _close(self, has_failed: bool) -> None:
        delattr(self._replicated, _WRITES)
        self._watching.close()

    def _check(self, has_failed: bool) -> None:
        if has_failed or not _depths_of_request(self._replicated):
            return
        default_rolls_back = _will_roll_back(self._default)
        loses_all = default_rolls_back or is_aborted(self._replicated)
        if self._first_lost is None and not (loses_all and self._standing):
            return
        if _will_roll_back(self._replicated) and (default_rolls_back or not _depths_of_request(self._default)):
            return
        alias = self._replicated.alias
        raise TransactionManagementError(
            f"this request has caught an error or rolled back after a write to {alias!r}, which a block or savepoint "
            "on 'default' does not cover, so the whole request is rolled back. Put that write in "
            f"atomic(using={alias!r}), or roll back on both databases"
        )


def _depths_of_request(connection: Any) -> list[int]:
    return [depth for depth, block in enumerate(open_blocks(connection)) if origin_of(block) is Origin.REQUEST]


def _will_roll_back(connection: Any) -> bool:
    return connection.in_atomic_block and (needs_rollback(connection) or is_aborted(connection))
