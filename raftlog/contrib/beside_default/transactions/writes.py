"""Refuses a replicated write that would commit by itself inside a transaction on `default`.

The project expects such a write to be rolled back with that transaction, as a failed transfer's first half would be.
"""

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, connections

from raftlog.client import data_migrations
from raftlog.conf import current_settings
from raftlog.contrib.beside_default.django_internals.atomic_blocks import Origin, call_at_exit, origin_of, request_block
from raftlog.contrib.beside_default.transactions.packages import responsible_package
from raftlog.contrib.beside_default.transactions.rollbacks import note_failure, note_write
from raftlog.contrib.beside_default.whole_database import WHOLE_DATABASE
from raftlog.django_internals.transactions import (
    blocks_of_project,
    blocks_of_test_case,
    borrowed_blocks,
    commits_manually,
    needs_rollback,
    open_blocks,
)
from raftlog.exceptions import InsideTransaction
from raftlog.sql.writes import may_write

# Django's own bookkeeping, which the project cannot put into a block, and which need not be rolled back. Each item is
# the beginning of a function's full name.
_BOOKKEEPING: Final = (
    "django.contrib.admin.models.LogEntryManager.",
    "django.contrib.auth.base_user.AbstractBaseUser.check_password",  # it upgrades the hash
    "django.contrib.auth.forms.AdminPasswordChangeForm.save",
    "django.contrib.auth.forms.SetPasswordForm.save",
    "django.contrib.auth.models.update_last_login",
    "django.contrib.contenttypes.models.ContentTypeManager.",
    "django.contrib.sessions.backends.db.",
    "django.core.cache.backends.db.",
)

# While an action of the admin runs, what is to end with it.
_action: Final[ContextVar[ExitStack | None]] = ContextVar("raftlog_admin_action", default=None)
# What is to run once that has ended.
_after_action: Final[ContextVar[ExitStack | None]] = ContextVar("raftlog_after_admin_action", default=None)


def guard_writes(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]) -> Any:
    """Run a statement, or raise InsideTransaction for a write that would commit by itself.

    This is the execute wrapper of a raftlog ENGINE's connection.
    """
    connection = context["connection"]
    if not (_is_beside_transaction(connection) and may_write(sql, connection)):
        return execute(sql, params, many, context)
    if _would_commit_by_itself(connection):
        _begin_or_refuse(connection)
    if not _is_part_of_request(connection):
        return execute(sql, params, many, context)
    _add_to_request(connection)
    try:
        return execute(sql, params, many, context)
    except Exception:
        note_failure(connection)
        raise


def guard_unseen_write(connection: Any) -> None:
    """Apply the rules of guard_writes() inside a block, to a statement that may write without showing it.

    Outside a block, refuse_unseen_write() learns whether it has written.
    """
    if not (_is_beside_transaction(connection) and _origins(connection)):
        return
    if _would_commit_by_itself(connection):
        _begin_or_refuse(connection)
    elif _is_part_of_request(connection):
        _add_to_request(connection)


def _add_to_request(connection: Any) -> None:
    if _is_bookkeeping():  # it need not be rolled back
        return
    if commits_manually(connections[DEFAULT_DB_ALIAS]):  # its rollback() cannot be seen
        raise InsideTransaction(
            f"autocommit is off on 'default', whose rollback would not cover this write to {connection.alias!r}. "
            f"Put it in atomic(using={connection.alias!r})"
        )
    note_write(connection)


def refuse_unseen_write(connection: Any) -> None:
    """Refuse the writes that guard_writes() does not see: a function's, and COPY. Call this before a commit."""
    data_migrations.refuse_write_to(connection.alias)
    if connection.autocommit and _is_beside_transaction(connection) and not _is_bookkeeping():
        raise _refusal(connection.alias)


def admin_action() -> AbstractContextManager[None]:
    """Give an action a replicated transaction from its first write on. Until then, it may propose commands.

    That needs a transaction on `default` around the whole action. A block that the action opens there by itself could
    commit, and the replicated transaction could then still be rolled back.
    """
    return action_scope() if _is_beside_transaction(connections[current_settings().database]) else nullcontext()


@contextmanager
def action_scope() -> Iterator[None]:
    """Give this block a replicated transaction from its first write on, as admin_action() does.

    The caller's transaction on `default` may begin later, and ends after this block.
    """
    with ExitStack() as afterwards, ExitStack() as stack:
        stack.callback(_action.reset, _action.set(stack))
        stack.callback(_after_action.reset, _after_action.set(afterwards))
        yield


def defer_past_action(function: Callable[[], None]) -> bool:
    """Call the function after the admin action's transaction has committed or rolled back.

    Return False, without calling it, if no such transaction is open.
    """
    afterwards = _after_action.get()
    if afterwards is None or Origin.REQUEST not in _origins(connections[current_settings().database]):
        return False
    afterwards.callback(function)
    return True


def before_joining_block(alias: str | None) -> None:
    """Begin an action's transaction before a joining block opens.

    The transaction must enclose that block, so it cannot wait for the block's first statement.
    """
    if (stack := _action.get()) is not None:
        connection = connections[alias or DEFAULT_DB_ALIAS]
        if _is_beside_transaction(connection) and not _origins(connection) and not commits_manually(connection):
            stack.enter_context(request_block(connection.alias))


def after_failed_block(connection: Any) -> None:
    if _is_beside_transaction(connection) and _is_part_of_request(connection):
        note_failure(connection)


def _is_beside_transaction(connection: Any) -> bool:
    default = connections[DEFAULT_DB_ALIAS]
    if connection.alias == DEFAULT_DB_ALIAS or not (default.in_atomic_block or commits_manually(default)):
        return False
    own_blocks = open_blocks(default)[borrowed_blocks.get() :]
    is_open = commits_manually(default) or not set(own_blocks).isdisjoint(blocks_of_project(default))
    return is_open and connection.alias == current_settings().database  # a second alias is meant to commit by itself


def _origins(connection: Any) -> set[Origin]:
    return {origin_of(block) for block in blocks_of_project(connection)}


def _is_part_of_request(connection: Any) -> bool:
    return _origins(connection) - {Origin.JOINING} == {Origin.REQUEST}


def _would_commit_by_itself(connection: Any) -> bool:
    return _origins(connection) <= {Origin.JOINING} and not commits_manually(connection)


def _begin_or_refuse(connection: Any) -> None:
    if _is_bookkeeping():
        return
    if (stack := _action.get()) is None or _origins(connection):  # a decorator's block is open already
        _keep_test_case_usable(connection)
        raise _refusal(connection.alias)
    stack.enter_context(request_block(connection.alias))


def _keep_test_case_usable(connection: Any) -> None:
    """Clear the rollback mark of a TestCase's transaction when the block on `default` ends.

    The ORM sets that mark after any error, but a refused write has changed nothing.
    """
    if not blocks_of_test_case(connection) or needs_rollback(connection):
        return

    def clear_mark(has_failed: bool) -> None:
        if not blocks_of_project(connection):
            connection.set_rollback(False)

    default = connections[DEFAULT_DB_ALIAS]
    if blocks_of_project(default):
        call_at_exit(default, len(open_blocks(default)) - 1, _keep_test_case_usable, clear_mark)


def _is_bookkeeping() -> bool:
    frame = inspect.currentframe()
    while frame is not None:
        if f"{frame.f_globals.get('__name__')}.{frame.f_code.co_qualname}".startswith(_BOOKKEEPING):
            return True
        frame = frame.f_back
    return False


def _refusal(alias: str) -> InsideTransaction:
    if package := responsible_package(connections[DEFAULT_DB_ALIAS]):
        fix = (
            f"The installed package {package} expects a single database. For a view, set ATOMIC_REQUESTS on {alias!r} "
            f"too. Otherwise {WHOLE_DATABASE}"
        )
    else:
        fix = (
            f"Put it in atomic(using={alias!r}) with a savepoint, make it a command, or set ATOMIC_REQUESTS on "
            f"{alias!r} too"
        )
    return InsideTransaction(
        f"this write to {alias!r} would commit by itself, and so remain if the open transaction on 'default' is rolled "
        f"back. {fix}"
    )
