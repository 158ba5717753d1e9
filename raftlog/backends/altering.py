"""Finds the tables that a transaction's schema statements have altered, so that its entry can describe them.

The tables are found by asking the database, not by parsing SQL, because functions can alter tables too. This runs in
the connection's thread, which on SQLite holds the connection's lock.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import AbstractContextManager
from typing import Any

from raftlog.state_machine.transactions.altered import KeptTable, needs_dry_run
from raftlog.state_machine.transactions.certify import APPLIED, ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.write_set import WriteSet


class BaseAltering(ABC):
    """Tracks the altered tables of one connection's transaction. Call clear() when the transaction ends."""

    def __init__(self, applier: Any) -> None:
        self._applier = applier
        self.clear()

    def clear(self) -> None:
        # Table -> its definition before the first schema statement, or None if there has been no such statement.
        self._before: dict[str, str] | None = None
        # Tables whose rows a schema statement changed, as the vendor identifies them. The subclass fills this.
        self._written: set[Any] = set()

    def note_definitions(self) -> None:
        """Record the table definitions, unless that was done already. Call this before each schema statement."""
        if self._before is None:
            self._before = self._applier.schema.definitions()

    def keep(self) -> list[KeptTable]:
        """Save the current rows of every table that was altered, created or dropped."""
        schema, before = self._applier.schema, self._before or {}
        schema.forget()
        after = schema.definitions()
        names = {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}
        names |= self._written_names() & after.keys()
        rows = self._rows()
        return [KeptTable(rows, name) for name in sorted(names)]

    def dry_run(self, write_set: WriteSet, kept: list[KeptTable], *, applies_inline: bool) -> ApplyResult:
        """Apply the entry as every host will, then roll it back. Raises the database's own errors.

        This adds the rows that the altered tables must contain to the write set. Call it outside a transaction, holding
        the host's write lock.
        """
        write_set.altered = [table.altered(None) for table in kept]
        if not needs_dry_run(kept, applies_inline=applies_inline):
            return APPLIED
        applier = self._applier
        with self._rolled_back(kept):
            apply_result: ApplyResult = applier.apply(max(applier.applied_index, write_set.base) + 1, write_set)
            if apply_result.kind is ApplyStatus.APPLIED:
                write_set.altered = [table.altered(applier.rows) for table in kept]
        return apply_result

    def _rows(self) -> Any:
        """Return the Rows implementation (state_machine/transactions/altered.py) for this database."""
        return self._applier.rows

    @abstractmethod
    def _written_names(self) -> set[str]:
        """Names of the tables in `_written`."""

    @abstractmethod
    def _rolled_back(self, kept: list[KeptTable]) -> AbstractContextManager[None]:
        """Open a transaction for the dry run, and roll it back on exit."""
