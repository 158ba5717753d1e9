"""The lock table of a test database, which has no node. The connections of one process share it."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftlog.exceptions import WriteLockHeld
from raftlog.runtime.lock_messages import POLL_INTERVAL, VALID_FOR, Acquire, Grant, LockReply, LockRequest, Release
from raftlog.runtime.lock_modes import Locking, LockStatus
from raftlog.runtime.lock_table import Changes, LockTable

_SOURCE: Final = ("inline", 0)


class InlineLocks:
    """Implements LockService. Thread-safe."""

    def __init__(self) -> None:
        self._changed = threading.Condition()  # protects the fields below
        self._table = LockTable()
        self._grants: dict[bytes, Grant] = {}  # the last one of each owner
        self._last_index = 0

    def request_locks(self, request: LockRequest) -> LockReply:
        operation, owner = request.operation, request.owner
        with self._changed:
            is_repeated = isinstance(operation, Acquire) and owner in self._grants
            if isinstance(operation, Acquire) and is_repeated and self._grants[owner].number == operation.number:
                operation = None
            for each in filter(None, (operation, request.detect)):
                self._table.perform(each, _SOURCE)
            self._collect()
            if request.operation is None or isinstance(request.operation, Release):
                return LockReply(LockStatus.GRANTED, None, VALID_FOR)
            if (timeout := request.timeout) is None:
                return LockReply(self._grants[owner].status, self._grants[owner], VALID_FOR)
            self._changed.wait_for(
                lambda: self._grants[owner].status is not LockStatus.BUSY, min(timeout, POLL_INTERVAL)
            )
            grant = self._grants[owner]
        if grant.status is LockStatus.BUSY and timeout > POLL_INTERVAL:
            return LockReply(LockStatus.PENDING, grant, VALID_FOR)
        return LockReply(LockStatus.GRANTED if grant.status is LockStatus.STALE else grant.status, grant, VALID_FOR)

    def owner_ended(self, owner: bytes) -> None:
        with self._changed:
            self._grants.pop(owner, None)

    def _collect(self) -> None:
        if self._table.grants:
            self._grants.update((grant.owner, grant) for _, grant in self._table.grants)
            self._table.grants.clear()
            self._changed.notify_all()

    @contextmanager
    def applying(self, locking: Locking, index: int) -> Iterator[None]:
        """Hold what an entry needs while it is applied, and then end its locks. Raises WriteLockHeld."""
        table = self._table
        with self._changed:
            if index <= self._last_index:  # the database has been replaced
                table.changes = Changes(0)
            if reason := table.refusal(locking, _SOURCE[0]):
                raise WriteLockHeld(f"{reason}; try again when it has ended")
            owner = table.owners[locking.owner] = table.owner_of(locking, _SOURCE)
            needed = [lock for lock in locking.needs if lock not in owner.held]
            for lock in needed:
                table.take(owner, lock)
        is_applied = False
        try:
            yield
            is_applied = True
        finally:
            with self._changed:
                if is_applied:
                    self._last_index = index
                    table.appended(locking, index)
                else:
                    table.perform(Release(owner.id, needed, cancels=False), _SOURCE)
                self._collect()
