"""Keeps a table that a migration creates, renames or rebuilds from issuing keys that a restore has undone.

Rule: used keys. This runs in the schema editor's thread and transaction.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from raftlog.apply.key_counters import Counter, key_counters_of


class NewCounters:
    """Follows the counters that appear while one schema editor is open. It does nothing unless there was a restore."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._engine = key_counters_of(connection)
        with self._cursor() as cursor:
            self._used = self._engine.read_kept(cursor)
        self._known = self._existing()

    def skip_used_keys(self) -> None:
        """Raise the counters that have appeared since the last call. The project may have reset others on purpose."""
        known, self._known = self._known, self._existing()
        for counter in sorted(self._known - known):
            if key := self._used.get(counter.name):
                self._engine.continue_after(counter, key)

    def _existing(self) -> set[Counter]:
        if not self._used:
            return set()
        with self._cursor() as cursor:
            return self._engine.existing(cursor)

    @contextmanager
    def _cursor(self) -> Iterator[Any]:
        """Yield a cursor whose queries the project's wrappers and counts do not see."""
        with self._connection.wrap_database_errors, closing(self._connection.create_cursor()) as cursor:
            yield cursor
