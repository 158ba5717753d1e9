"""Switches that each turn off one promise, to prove that the test can fail. raftlog knows nothing of them."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from raftlog.backends.sqlite3 import opening
from raftlog.backends.sqlite3.locks.cluster_lock import TransactionWriteLock
from raftlog.backends.sqlite3.optimistic.dependencies import Dependencies
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.client import freshness
from tests.simulation.mutation import patched

BLOCK: Final = 64  # keys


def _fresh_reads() -> AbstractContextManager[None]:
    """No query waits for its host's database."""
    return patched(freshness, "wait", lambda log: None)


def _keys_in_order() -> AbstractContextManager[None]:
    """The ORM takes its keys from a separate block for each host."""
    hosts: dict[object, int] = {}

    def automatic_keys(transaction: Transaction, table: str, count: int) -> list[int]:
        start = BLOCK * hosts.setdefault(transaction.log.of_this_thread, len(hosts))
        with transaction.lock, transaction.internal():
            query = f"SELECT coalesce(max(id), ?1) FROM {table} WHERE id > ?1 AND id <= ?1 + {BLOCK}"
            ((last,),) = transaction.cursor.execute(query, [start]).fetchall()
        return list(range(last + 1, last + 1 + count))

    return patched(opening, "automatic_keys", automatic_keys)


def _locks() -> AbstractContextManager[None]:
    """No transaction takes the cluster's write lock."""
    return patched(TransactionWriteLock, "_take", lambda self, *, is_schema_lock: None)


def _first_write_check() -> AbstractContextManager[None]:
    """A deferred transaction continues at its first write, even if what it has read has changed."""
    return patched(Dependencies, "check_since", lambda self, base, changed: None)


SWITCHES: Final[dict[str, Callable[[], AbstractContextManager[None]]]] = {
    "fresh-reads": _fresh_reads,
    "keys-in-order": _keys_in_order,
    "locks": _locks,
    "first-write-check": _first_write_check,
}
