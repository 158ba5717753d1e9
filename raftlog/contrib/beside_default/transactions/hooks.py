"""Decides which transactions an on_commit() hook without an alias waits for."""

from collections.abc import Callable

from django.db import DEFAULT_DB_ALIAS, connections

from raftlog.apply.introspection import is_inside_transaction
from raftlog.client.both_commits import on_both_commits
from raftlog.conf import current_settings
from raftlog.django_internals.transactions import run_hook_now


def on_commit_without_alias(func: Callable[[], object], robust: bool = False) -> None:
    """Run the hook once the open transactions of both databases have committed.

    Code without an alias, such as a receiver of post_save, may write to either.
    """
    default, replicated = connections[DEFAULT_DB_ALIAS], connections[current_settings().database]
    if not callable(func):
        raise TypeError("on_commit()'s callback must be a callable.")
    if replicated is not default and is_inside_transaction(replicated):
        on_both_commits(replicated, default, func, robust)
    elif default.connection is None and default.settings_dict["AUTOCOMMIT"]:  # it may be down
        run_hook_now(func, robust)
    else:
        default.on_commit(func, robust)
