"""Fails a request that would be rolled back on only one of the two databases.

With ATOMIC_REQUESTS on the replicated alias, a view's writes need no block of their own. A plain atomic() or
set_rollback() in that view still means only `default`. Which blocks will be rolled back is unknown when they write, so
the request fails at its end instead, before either database has committed.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.transaction import TransactionManagementError

from raftlog.django_internals.atomic_blocks import Origin, call_at_exit, origin_of
from raftlog.django_internals.transactions import blocks_of_project, has_savepoint, needs_rollback, open_blocks


@contextmanager
def write_of_request(replicated: Any) -> Iterator[None]:
    """Surround a write that only a request's block covers."""
    default = connections[DEFAULT_DB_ALIAS]
    _check_at_end_of_request(replicated, has_lost_block=False)
    for depth, block in enumerate(open_blocks(default)):
        if block in blocks_of_project(default) and origin_of(block) is not Origin.REQUEST:
            call_at_exit(default, depth, write_of_request, partial(_on_end_of_block, replicated))
    try:
        yield
    except Exception:
        # If the view catches the error, the replicated block is rolled back silently, but the one on `default` is not.
        if _depths_of_request(default) and not has_savepoint(replicated, _depths_of_request(replicated)[-1]):
            _check_at_end_of_request(replicated, has_lost_block=True)
        raise


def _on_end_of_block(replicated: Any, has_failed: bool) -> None:
    if has_failed or needs_rollback(connections[DEFAULT_DB_ALIAS]):
        _check_at_end_of_request(replicated, has_lost_block=True)


def _check_at_end_of_request(replicated: Any, *, has_lost_block: bool) -> None:
    """Watch the request's block on each database, because either may be the inner one."""
    check = partial(_check, replicated, has_lost_block)
    for connection in (connections[DEFAULT_DB_ALIAS], replicated):
        for depth in _depths_of_request(connection):
            call_at_exit(connection, depth, (_check, has_lost_block), check)


def _depths_of_request(connection: Any) -> list[int]:
    return [depth for depth, block in enumerate(open_blocks(connection)) if origin_of(block) is Origin.REQUEST]


def _check(replicated: Any, has_lost_block: bool, has_failed: bool) -> None:
    default = connections[DEFAULT_DB_ALIAS]
    if has_failed or not _depths_of_request(replicated) or not (has_lost_block or needs_rollback(default)):
        return
    is_rolled_back_anyway = needs_rollback(replicated) and (needs_rollback(default) or not _depths_of_request(default))
    if not is_rolled_back_anyway:
        raise TransactionManagementError(
            f"this request has caught an error or called set_rollback() after a write to {replicated.alias!r}, which a "
            "block on 'default' does not cover, so the whole request is rolled back. Put that write in "
            f"atomic(using={replicated.alias!r}), or call set_rollback() for both databases"
        )
