"""Makes an on_commit() hook wait for the transactions of two databases."""

import itertools
from collections.abc import Callable
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections

from raftlog.apply.introspection import is_inside_transaction
from raftlog.conf import current_settings
from raftlog.django_internals.transactions import blocks_of_test_case, commit_hooks, run_hook_now


def on_commit_without_alias(func: Callable[[], object], robust: bool = False) -> None:
    """Code that names no alias may have written to either database, as a receiver of post_save has."""
    default, replicated = connections[DEFAULT_DB_ALIAS], connections[current_settings().database]
    if not callable(func):
        raise TypeError("on_commit()'s callback must be a callable.")
    if replicated is not default and is_inside_transaction(replicated):
        on_both_commits(replicated, default, func, robust)
    elif default.connection is None and default.settings_dict["AUTOCOMMIT"]:  # it may be down
        run_hook_now(func, robust)
    else:
        default.on_commit(func, robust)


def on_both_commits(replicated: Any, other: Any, func: Callable[[], object], robust: bool = False) -> None:
    """The transaction of a caller who has one on `other` may end before or after that on `replicated`."""
    if blocks_of_test_case(replicated) and blocks_of_test_case(other):
        _on_either_capture([replicated, other], func, robust)
        return
    if not is_inside_transaction(other):

        def run_after_later_transaction() -> None:
            if is_inside_transaction(other):  # the admin's form has begun one since (change_forms.py)
                type(other).on_commit(other, func, robust)
            else:
                func()

        replicated.on_commit(func if blocks_of_test_case(replicated) else run_after_later_transaction, robust)
        return
    commits = itertools.count(1)

    def run_after_second_commit() -> None:
        if next(commits) == 2:
            func()

    replicated.on_commit(run_after_second_commit, robust)
    type(other).on_commit(other, run_after_second_commit, robust)


def _on_either_capture(both: list[Any], func: Callable[[], object], robust: bool) -> None:
    """A TestCase never commits, and captureOnCommitCallbacks() runs the hooks of only one database."""
    runs = itertools.count(1)

    def run_unless_rolled_back() -> None:
        is_kept = all(run_unless_rolled_back in commit_hooks(each) for each in both)
        if is_kept and next(runs) == 1:
            func()

    for connection in both:
        type(connection).on_commit(connection, run_unless_rolled_back, robust)
