"""Finds the tables that a transaction's schema statements have altered, so that its entry can describe them.

The tables are found by asking the database, not by parsing SQL, because functions can alter tables too. A table's rows
are read only if they may differ between hosts, or if there are few (rule: the origin's rows). This runs in
the connection's thread, which on SQLite holds the connection's lock.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

from raftlog.state_machine.transactions.altered import KeptTable, needs_dry_run
from raftlog.state_machine.transactions.certify import APPLIED, ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.table_schema import Definition
from raftlog.state_machine.transactions.write_set import Altered, WriteSet


class BaseAltering(ABC):
    """Tracks the altered tables of one connection's transaction. Call clear() when the transaction ends."""

    def __init__(self, applier: Any) -> None:
        self._applier = applier
        self.clear()

    def clear(self) -> None:
        # Table -> its definition before the first schema statement, or None if there has been no such statement.
        self._before: dict[str, Definition] | None = None
        # Tables, as the vendor identifies them, whose row images a schema statement may have changed, and those of
        # them that may have computed values.
        self._changed: set[Any] = set()
        self._computed: set[Any] = set()

    @property
    def has_computed(self) -> bool:
        """Whether some values may differ between hosts until the end of the entry."""
        return bool(self._computed)

    def note_definitions(self) -> None:
        """Record the table definitions, unless that was done already. Call this before each schema statement."""
        if self._before is None:
            self._before = self._applier.schema.definitions()

    def note_effects(self, filled: set[Any], reshaped: set[Any], computes: Callable[[], bool]) -> None:
        """Record the effects of a statement.

        Args:
            filled: The tables into which it has written rows. Those may stem from values that were computed earlier.
            reshaped: The tables whose columns it has changed in place.
            computes: Returns whether the statement may compute values.
        """
        changed = filled | reshaped
        self._changed |= changed
        if self._computed:
            self._computed |= filled
        if changed and computes():
            self._computed |= self._with_rows(changed)

    def redefined(self) -> set[str]:
        """Return the tables that the statements so far have created, dropped or given another definition."""
        if (before := self._before) is None:
            return set()
        after = self._applier.schema.definitions()
        return {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}

    def classify(self) -> tuple[list[Altered], list[KeptTable]]:
        """Return the tables that were altered, created or dropped: those that need no reading, and the others."""
        schema, before = self._applier.schema, self._before or {}
        schema.forget()
        after = schema.definitions()
        changed, computed = self._names(self._changed) & after.keys(), self._names(self._computed)
        names = changed | {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}
        rows, unread, kept = self._rows(), [], []
        for name in sorted(names):
            table_schema = rows.table_schema_of(name)
            if table_schema is None or name in computed:
                kept.append(KeptTable(rows, name))
            elif name in before and name not in changed and before[name].rows == after[name].rows:
                unread.append(Altered(name, None, is_unchanged=True))
            elif rows.is_small(table_schema):
                kept.append(KeptTable(rows, name))
            else:
                unread.append(Altered(name, None))
        return unread, kept

    def dry_run(
        self, write_set: WriteSet, unread: list[Altered], kept: list[KeptTable], *, applies_inline: bool
    ) -> ApplyResult:
        """Apply the entry as every host will, then roll it back. Raises the database's own errors.

        This adds the result of classify() to the write set, with the rows that the altered tables must contain. Call it
        outside a transaction, holding the host's write lock.
        """
        write_set.altered = unread + [table.altered(None) for table in kept]
        if not needs_dry_run(kept, applies_inline=applies_inline):
            return APPLIED
        applier = self._applier
        with self._rolled_back(kept):
            apply_result: ApplyResult = applier.apply(max(applier.applied_index, write_set.base) + 1, write_set)
            if apply_result.kind is ApplyStatus.APPLIED:
                write_set.altered = unread + [table.altered(applier.rows) for table in kept]
        return apply_result

    def _rows(self) -> Any:
        """Return the Rows implementation (state_machine/transactions/altered.py) for this database."""
        return self._applier.rows

    @abstractmethod
    def _names(self, tables: set[Any]) -> set[str]:
        """Return the current names of these tables."""

    @abstractmethod
    def _with_rows(self, tables: set[Any]) -> set[Any]:
        """Return those of these tables that may have rows."""

    @abstractmethod
    def _rolled_back(self, kept: list[KeptTable]) -> AbstractContextManager[None]:
        """Open a transaction for the dry run, and roll it back on exit."""
