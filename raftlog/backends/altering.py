"""Finds the tables that a transaction's schema statements have altered, for its entry: the commit asks for them.

The database says which tables these are. The text of a statement does not: functions may alter tables, too.

The connection's thread runs this. On SQLite it holds the connection's lock.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import AbstractContextManager
from typing import Any

from raftlog.state_machine.transactions.altered import KeptTable, needs_dry_run
from raftlog.state_machine.transactions.certify import APPLIED, ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.write_set import WriteSet


class BaseAltering(ABC):
    """The altered tables of one connection's transaction. The end of the transaction calls clear()."""

    def __init__(self, applier: Any) -> None:
        self._applier = applier
        self.clear()

    def clear(self) -> None:
        # Table -> its definition before the first schema statement; None: there was no such statement.
        self._before: dict[str, str] | None = None
        # Tables whose rows a schema statement has changed, as the vendor names them. The subclass adds them.
        self._written: set[Any] = set()

    def note_definitions(self) -> None:
        """A schema statement is about to run."""
        if self._before is None:
            self._before = self._applier.schema.definitions()

    def keep(self) -> list[KeptTable]:
        """The tables that were altered, made or dropped, with their rows as they are now."""
        schema, before = self._applier.schema, self._before or {}
        schema.forget()
        after = schema.definitions()
        names = {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}
        names |= self._written_names() & after.keys()
        rows = self._rows()
        return [KeptTable(rows, name) for name in sorted(names)]

    def dry_run(self, write_set: WriteSet, kept: list[KeptTable], *, applies_inline: bool) -> ApplyResult:
        """Apply the entry as every host will, and take it back. Outside a transaction, with the host's write lock.

        The write set gets the rows that the altered tables must hold. Raises the database's own errors.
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
        """Gives the rows of tables, as a state_machine.altered.Rows."""
        return self._applier.rows

    @abstractmethod
    def _written_names(self) -> set[str]:
        """Names of the tables in `_written`."""

    @abstractmethod
    def _rolled_back(self, kept: list[KeptTable]) -> AbstractContextManager[None]:
        """A transaction for the rehearsal. It is rolled back at its end."""
