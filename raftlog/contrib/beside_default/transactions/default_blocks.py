"""Gives a command's redirected atomic() blocks a transaction on a PostgreSQL `default` too, once they query it.

SET LOCAL, a lock of the transaction and the recovery from a failed query all depend on one. It begins only with the
first query, so that a command that leaves `default` alone also works while that database is down.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from django.db import connections

from raftlog.contrib.beside_default.django_internals.atomic_blocks import call_at_exit, has_callback
from raftlog.contrib.beside_default.django_internals.default_transactions import is_redirected
from raftlog.django_internals.transactions import needs_rollback, open_blocks

_PQTRANS_IDLE: Final = 0  # libpq's statuses of a session
_PQTRANS_INTRANS: Final = 2
_PQTRANS_INERROR: Final = 3


def open_default_blocks(
    alias: str, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]
) -> Any:
    """Begin a transaction or savepoint on `default` for each redirected block that lacks one, and run the statement.

    This is the execute wrapper of `default`, while a command runs on `alias`.
    """
    default, replicated = context["connection"], connections[alias]
    for depth, block in enumerate(open_blocks(replicated)):
        if is_redirected(block) and not has_callback(replicated, depth, open_default_blocks):
            call_at_exit(replicated, depth, open_default_blocks, _begin(default, replicated, depth))
    return execute(sql, params, many, context)


def _begin(default: Any, replicated: Any, depth: int) -> Callable[[bool], None]:
    """Begin a transaction or savepoint on `default`, and return the function that ends it.

    Both are sent as SQL, because Django's methods are redirected.
    """
    if default.connection.info.transaction_status == _PQTRANS_IDLE:
        begin, commit, rollback = "BEGIN", "COMMIT", "ROLLBACK"
    else:
        name = f"raftlog_block_{depth}"
        begin, commit, rollback = f"SAVEPOINT {name}", f"RELEASE {name}", f"ROLLBACK TO {name}; RELEASE {name}"
    _send(default, begin)
    return partial(_end, default, replicated, commit, rollback)


def _end(default: Any, replicated: Any, commit: str, rollback: str, has_failed: bool) -> None:
    status = default.connection and default.connection.info.transaction_status
    if status == _PQTRANS_INTRANS and not (has_failed or needs_rollback(replicated)):
        _send(default, commit)
    elif status in (_PQTRANS_INTRANS, _PQTRANS_INERROR):  # otherwise the connection is lost, and so is the transaction
        _send(default, rollback)


def _send(default: Any, sql: str) -> None:
    """Run the SQL on `default` without the execute wrappers, of which this module is one."""
    with default.wrap_database_errors, default.connection.cursor() as cursor:
        cursor.execute(sql)
