"""Runs a statement that writes in autocommit mode, in a transaction of its own (rule: retries).

raftlog can repeat such a statement without the application's help. The first attempt therefore runs without the
cluster's write lock, and only later ones take that lock.
"""

import sqlite3
from collections.abc import Callable
from operator import length_hint
from typing import Final

from django.db.utils import IntegrityError

from raftlog.apply.transactions import fragments
from raftlog.backends.sqlite3.sql.statements import Parameters
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.backends.transaction import State
from raftlog.client import effects
from raftlog.client.retry import retry
from raftlog.exceptions.database import TransactionConflict

MAX_ATTEMPTS: Final = 50


def has_large_values(parameters: Parameters) -> bool:
    """Return whether a statement's parameters are too large for a single entry (rule: fragments)."""
    return isinstance(parameters, (list, tuple)) and sum(map(length_hint, parameters)) > fragments.FRAGMENT_BYTES


def run_in_autocommit(transaction: Transaction, run: Callable[[], None], parameters: Parameters = ()) -> None:
    """Call `run` between a BEGIN and a COMMIT, and do so again after a conflict."""
    # A statement with large values is costly to repeat, so it skips the attempt without the lock.
    skipped = 1 if has_large_values(parameters) else 0
    with effects.own_retries():
        retry(lambda attempt: _attempt(transaction, run, skipped + attempt), _may_retry)


def _may_retry(attempt: int, conflict: TransactionConflict) -> bool:
    return attempt < MAX_ATTEMPTS


def _attempt(transaction: Transaction, run: Callable[[], None], attempt: int) -> None:
    """Begin, run and commit.

    A statement that fails or changes nothing proposes no entry, so nothing certifies that the statement saw current
    rows. If the statement ran without the cluster's write lock, it is therefore repeated under that lock.
    """
    transaction.state = State.BEGUN
    transaction.has_proposed = False
    is_optimistic = False
    try:
        transaction.start_writing(attempt)
        is_optimistic = transaction.cluster_lock.is_optimistic
        run()
        transaction.commit(is_single_statement=True)
    except BaseException as error:
        transaction.rollback()
        may_be_outdated = is_optimistic and not transaction.has_proposed
        if not (may_be_outdated and isinstance(error, (sqlite3.Error, IntegrityError))):
            raise
    if is_optimistic and not transaction.has_proposed:
        _attempt(transaction, run, attempt + 1)  # every attempt after the first takes the lock
