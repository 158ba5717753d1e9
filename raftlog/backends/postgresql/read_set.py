"""A transaction's read set. Statements are recorded as they run, and analyzed only if the transaction writes.

At commit, PostgreSQL's own locks name every table that the transaction read, including through views, functions and
foreign keys. A primary key lookup, as Django writes it, counts as a read of just that row. Rolling back to a savepoint
releases locks although the reads did happen, so those tables are found from the names in the statements.

Runs in the connection's thread, without a lock. Rule: certification.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from raftlog.backends.postgresql.statements import StatementInfo
from raftlog.backends.postgresql.table_schema import Schema, Table
from raftlog.backends.transaction import Reads
from raftlog.state_machine.transactions.table_schema import OWN_TABLES_SQL

ADVISORY: Final = "a"  # used in place of a relation's kind
LOCKS: Final = f"""
SELECT n.nspname, c.relname, coalesce(c.relkind, '{ADVISORY}'), l.mode
FROM pg_locks l LEFT JOIN pg_class c ON c.oid = l.relation LEFT JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE l.pid = pg_backend_pid() AND (l.locktype = 'advisory' OR l.locktype = 'relation' AND c.relkind IN ('r', 'v', 'm')
    AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'raftlog') AND c.relname NOT IN ({OWN_TABLES_SQL}))"""
_READING: Final = ("AccessShareLock", "RowShareLock")
# Beyond this many different statements that look rows up, further ones count as reads of the whole table.
_MAX_FORMS: Final = 4_096


class Lock(NamedTuple):
    """One row of LOCKS."""

    schema: str
    table: str
    kind: str
    mode: str


@dataclass
class Lookups:
    """All runs of a statement that compares one column with values. Only settle() finds out whether it is the key."""

    info: StatementInfo
    types: set[type] = field(default_factory=set)  # of the values
    keys: Reads = field(default_factory=Reads)  # the values, under the table name ""
    is_lost: bool = False  # whether a rollback to a savepoint has followed any of them


class ReadSet:
    """Tables and rows that the statements of one transaction have read. The lists and sets only grow."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._lookups: dict[tuple[Any, ...], Lookups] = {}  # by all that matters of the statement
        # The names and keywords in all other statements, and in those of them that read the rows they write.
        self._words: set[str] = set()
        self._target_words: set[str] = set()
        # The same for statements that insert literal values and read nothing.
        self._inserting_words: set[str] = set()
        # The same for statements whose locks were released by a savepoint rollback, and for those with FOR UPDATE.
        self._lost_words: set[str] = set()
        self._locking_words: set[str] = set()
        self._resets: list[StatementInfo] = []  # the last statements, if they reset sequences (see add())
        # Reads from before renew_snapshot().
        self._kept = Reads()

    def __bool__(self) -> bool:
        return bool(self._lookups or self._words or self._inserting_words)

    def add(self, info: StatementInfo, parameters: Any) -> None:
        """Apply repeats the read of a sequence's reset, so it only counts if a later statement may depend on it."""
        if info.resets:
            self._resets.append(info)
            return
        while self._resets:
            self._add_words(self._resets.pop())
        if info.by_column is None or not isinstance(parameters, Sequence):
            self._add_words(info)
            return
        form = info.by_column, info.words, info.calls, info.has_targets, info.locks
        lookups = self._lookups.get(form)
        if lookups is None and len(self._lookups) >= _MAX_FORMS:
            self._add_words(info)
            return
        lookups = lookups or self._lookups.setdefault(form, Lookups(info))
        for value in parameters[len(parameters) - info.values :]:
            lookups.types.add(type(value))
            lookups.keys.rows["", (str(value),)] = None
        lookups.keys.bound_memory()

    def _add_words(self, info: StatementInfo) -> None:
        if info.gives_values:
            self._inserting_words |= info.words
            return
        self._words |= info.words
        if info.locks:
            self._locking_words |= info.words
        if info.has_targets:
            self._target_words |= info.words

    def keep(self, reads: Reads) -> None:
        """Keep the earlier reads of a restarted transaction, whose locks are gone."""
        self._kept = reads

    def rolled_back_to_savepoint(self) -> None:
        self._lost_words |= self._words | self._inserting_words
        for lookups in self._lookups.values():
            lookups.is_lost = True

    def failed(self, info: StatementInfo) -> None:
        """Record that a statement failed on an existing row, which counts as reading it."""
        self._lost_words |= info.words

    def settle(self, locks: Sequence[Lock], *, targets_only: bool, has_only_rows: bool = False) -> Reads:
        """Compute the read set from `locks`, all the locks that the transaction holds.

        With `targets_only`, include only the rows it looked up to change or lock, as snapshot isolation requires.
        `has_only_rows` says that the entry consists of rows, whose foreign keys every host checks.
        """
        reads = Reads() if targets_only else Reads(set(self._kept.tables), dict(self._kept.rows))
        keyed = self._settle_lookups(reads, targets_only)
        names = {lock: self._schema.name(lock.schema, lock.table) for lock in locks if lock.kind == "r"}
        is_opaque = (
            len(names) < len(locks)
            or not (self._words | self._inserting_words).isdisjoint(self._schema.functions())
            or any(self._schema.table(name).is_opaque for lock, name in names.items() if lock.mode not in _READING)
        )
        checked = self._only_checked(names) if has_only_rows and not is_opaque else set()
        for lock, name in names.items():
            if lock.mode == "RowShareLock" and name in checked:
                continue
            if lock.mode in _READING:
                words = self._target_words if targets_only else self._words
                counts = is_opaque or name not in keyed or lock.table in words
                if targets_only:
                    counts = counts and lock.mode == "RowShareLock"
            else:  # it was written; check whether it was also scanned
                seen = lock.table in self._target_words
                is_named = lock.table in self._words or lock.table in self._inserting_words or name in keyed
                counts = seen or not is_named
            if counts:
                reads.tables.add(name)
        if self._lost_words and not targets_only:
            reads.tables |= self._tables_named(self._lost_words)
        if self._locking_words:
            reads.locked_tables |= self._tables_named(self._locking_words)
        return reads

    def _only_checked(self, names: dict[Lock, str]) -> set[str]:
        """Return the parent tables in which only SET CONSTRAINTS, as `loaddata` runs it, can have locked rows."""
        words = self._words.union(*(lookups.info.words for lookups in self._lookups.values()))
        if "constraints" not in words or not words.isdisjoint(("for", "execute", "fetch", "call", "do")):
            return set()
        written = (self._schema.table(name) for lock, name in names.items() if lock.mode not in _READING)
        return {key.parent for table_schema in written for key in table_schema.foreign_keys}

    def _settle_lookups(self, reads: Reads, targets_only: bool) -> set[str]:
        keyed = set()
        for lookups in self._lookups.values():
            info, table_schema = lookups.info, self._lookup_table(lookups.info, lookups.types)
            if table_schema is None:
                self._add_words(info)
                if lookups.is_lost:
                    self._lost_words |= info.words
                continue
            name = table_schema.name
            keyed.add(name)
            rows = {(name, key): table_schema for _, key in lookups.keys.rows}
            if info.has_targets or not targets_only:
                reads.rows |= rows
                if lookups.keys.tables:
                    reads.tables.add(name)
            if info.locks and (lookups.keys.packed or lookups.keys.tables):
                reads.locked_tables.add(name)
            elif info.locks:
                reads.locked_rows |= rows
        return keyed

    def _lookup_table(self, info: StatementInfo, types: set[type]) -> Table | None:
        """Return the table of a primary key lookup, or None if the statement may have read other rows too."""
        assert info.by_column is not None
        if not info.calls.isdisjoint(self._schema.functions()):
            return None
        table, column = info.by_column
        table_schema = self._schema.find(table)  # None for a view or a partitioned table
        if (
            table_schema is None
            or table_schema.is_opaque
            or len(table_schema.key) != 1
            or table_schema.columns[table_schema.key[0]] != column
        ):
            return None
        return table_schema if types <= {table_schema.lookup_type} else None

    def _tables_named(self, words: set[str]) -> set[str]:
        names = self._schema.table_names()
        if not words.isdisjoint(self._schema.functions() | self._schema.views()):
            return set(names)
        return {name for name in names if name.rpartition(".")[2] in words}
