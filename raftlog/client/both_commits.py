"""Makes an on_commit() hook wait for the transactions of two databases."""

import itertools
from collections.abc import Callable
from typing import Any

from raftlog.apply.introspection import is_inside_transaction
from raftlog.django_internals.transactions import blocks_of_test_case, commit_hooks


def on_both_commits(replicated: Any, other: Any, func: Callable[[], object], robust: bool = False) -> None:
    """Run a hook once the transactions on both connections have committed, in whichever order."""
    if blocks_of_test_case(replicated) and blocks_of_test_case(other):
        _on_either_capture([replicated, other], func, robust)
        return
    if not is_inside_transaction(other):

        def run_after_later_transaction() -> None:
            if is_inside_transaction(other):  # the admin's form has begun one since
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
    """Register a hook with both connections of a TestCase, because captureOnCommitCallbacks() sees only one."""
    runs = itertools.count(1)

    def run_unless_rolled_back() -> None:
        is_kept = all(run_unless_rolled_back in commit_hooks(each) for each in both)
        if is_kept and next(runs) == 1:
            func()

    for connection in both:
        type(connection).on_commit(connection, run_unless_rolled_back, robust)
