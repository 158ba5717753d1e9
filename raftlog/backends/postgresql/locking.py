"""The cluster's locks as a PostgreSQL connection uses them (rule: table locks).

Besides the write lock that yields (backends/locking.py), a transaction can hold locks on tables, which do not. Whoever
needs a locked table waits for as long as its holder lives, as on a single server.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from raftlog.backends.locking import TransactionWriteLock, release_lock
from raftlog.backends.postgresql.table_schema import Schema
from raftlog.client.exceptions import DatabaseLocked, LockDelayed
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.write_lock import HeldWriteLock
from raftlog.runtime import clock
from raftlog.runtime.ports import SCHEMA_CHANGES
from raftlog.state_machine.transactions.write_set import Deletes, Inserts, Updates, WriteSet

ASK_INTERVAL: Final = 0.1  # seconds between requests for a table that is locked


class TableLocks(TransactionWriteLock):
    """The write lock and the table locks of one connection.

    Args:
        on_wait: Called with the reason and the seconds so far, while a lock is delayed. It raises to give up.
    """

    def __init__(self, log: TransactionLog, on_wait: Callable[[str, float], None]) -> None:
        super().__init__(log, lambda: log.timeout, yields=True)
        self._on_wait = on_wait
        # The tables that the transaction has locked, and their locks.
        self.tables: set[str] = set()
        self._table_locks: list[HeldWriteLock | None] = []
        # The tables that it is about to write. The write lock is not granted while another one has locked them.
        self.needs: Iterable[str] = ()

    @property
    def held(self) -> HeldWriteLock | None:
        return self._own

    @property
    def is_settled(self) -> bool:
        return self._was_asked or self._log.holds_write_lock

    @property
    def changes_schema(self) -> bool:
        """Whether this connection excludes the schema changes of all others."""
        return self.has_schema_lock or SCHEMA_CHANGES in self.tables

    def lock_schema(self) -> None:
        if not (self.changes_schema or self._log.holds_write_lock):
            self._schema_lock = self._wait_for([SCHEMA_CHANGES], is_schema_lock=True, yields=False)
            self.has_schema_lock = True

    def lock_tables(self, names: Iterable[str]) -> None:
        """Lock these tables until the transaction ends. This host has then applied all earlier writes to them."""
        wanted = set(names) - self.tables - ({SCHEMA_CHANGES} if self.has_schema_lock else set())
        if not wanted or self._log.holds_write_lock:
            return
        is_schema_lock = self.changes_schema or SCHEMA_CHANGES in wanted
        with self.turn(wanted):  # a transaction that holds the write lock may be using these tables
            self._table_locks.append(self._wait_for(wanted, is_schema_lock=is_schema_lock, yields=False))
        self.tables |= wanted
        if wanted != {SCHEMA_CHANGES}:  # the table locks replace the write lock, which would hold back all others
            self._release_own()
            self._was_asked = True

    @contextmanager
    def turn(self, tables: Iterable[str]) -> Iterator[None]:
        """Wait until these tables are free, and hold the write lock if it can be had, until the block ends."""
        held = None
        if self._own is None or self._own.loss:
            with suppress(DatabaseLocked):
                held = self._wait_for(tables, is_schema_lock=False, yields=True)
        try:
            yield
        finally:
            release_lock(held)

    def give_way(self) -> None:
        """Release the write lock, because the transaction has to wait for a table."""
        self._release_own()

    def _take(self, *, is_schema_lock: bool) -> HeldWriteLock | None:
        while True:
            try:
                return self._wait_for(self.needs, is_schema_lock=False, yields=True)
            except DatabaseLocked:
                if not self.tables:  # otherwise too much work would be lost
                    raise

    def _wait_for(self, names: Iterable[str], **kind: bool) -> HeldWriteLock | None:
        tables, began = tuple(sorted(set(names) - self.tables)), clock.monotonic()
        while True:
            try:
                return self._ask(self._timeout(), tables=tables, **kind)
            except LockDelayed as delay:
                reason = str(delay)
            self._on_wait(reason, clock.monotonic() - began)
            clock.sleep(ASK_INTERVAL)

    def release(self) -> None:
        locks, self._table_locks, self.tables, self.needs = self._table_locks, [], set(), ()
        for held in locks:
            release_lock(held)
        super().release()


def tables_to_apply(write_set: WriteSet, schema: Schema) -> set[str]:
    """Return the tables that an entry writes, and those that applying it reads to check foreign keys.

    If a migration had locked one of them in PostgreSQL, the entry would keep that host from applying the log.
    """
    steps = write_set.steps
    if not isinstance(steps, list):  # too large to go through
        steps = [kind(number, []) for number in range(len(write_set.tables)) for kind in (Inserts, Deletes)]
    used: set[str] = set()
    for step in steps:
        if not isinstance(step, (Inserts, Updates, Deletes)) or not (
            table := schema.find(write_set.tables[step.table][0])
        ):
            continue
        changed = {table.columns[at] for at in step.columns} if isinstance(step, Updates) else set(table.columns)
        used.add(table.name)
        if not isinstance(step, Deletes):
            used.update(key.parent for key in table.foreign_keys if changed.intersection(key.columns))
        if not isinstance(step, Inserts):
            used.update(key.table for key in table.referring if changed.intersection(key.parent_columns))
    return used
