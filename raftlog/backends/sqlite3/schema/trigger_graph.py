"""Follows a write through the project's triggers and foreign key actions, to all the writes that it may cause.

The result depends only on the schema. A trigger counts as firing whatever its WHEN clause says, so the graph may have
more writes than a statement makes, but never fewer (rule: replace beside triggers).
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.backends.sqlite3.sql.row_writes import EVENTS, RowWrite, declared_clauses, row_writes
from raftlog.sql.tokens import Words, sqlite_tokens


class ProjectTrigger(NamedTuple):
    """A trigger on a table or a view."""

    name: str
    is_before: bool
    event: str
    columns: frozenset[str]  # of UPDATE OF, in lower case
    writes: tuple[RowWrite, ...]

    def writes_after(self, cause: RowWrite) -> list[RowWrite]:
        """Return the writes that the trigger makes when `cause` fires it.

        The conflict clause of the statement that fires a trigger overrides those of its inserts and updates.
        """
        return [
            write if write.event == "DELETE" else write._replace(clause=cause.clause or write.clause)
            for write in self.writes
        ]


def _parse_trigger(name: str, sql: str) -> ProjectTrigger:
    words = Words(sqlite_tokens(sql))
    event, on = words.find(EVENTS), words.find(("ON",))
    writes: list[RowWrite] = []
    start = on
    for position in range(on, len(words)):
        if words[position] == ";":
            writes += row_writes(Words(words.tokens[start:position]))
            start = position + 1
    is_before = words[event - 1] not in ("AFTER", "OF")  # BEFORE is the default
    columns = frozenset(map(words.text, range(event + 2, on, 2)))
    return ProjectTrigger(name, is_before, words[event], columns, tuple(writes))


class TriggerGraph:
    """The triggers and foreign key actions of a schema, until that changes."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        # Both are by lowercase name. Two tables may share one, because SQLite ignores only the case of ASCII.
        self._triggers: dict[str, list[ProjectTrigger]] = {}
        self._table_names: dict[str, list[str]] = {}
        for name, table, sql in schema.triggers():
            self._triggers.setdefault(table.lower(), []).append(_parse_trigger(name, sql))
        for table in schema.table_names():
            self._table_names.setdefault(table.lower(), []).append(table)

    def reached_from(self, writes: Iterable[RowWrite]) -> list[RowWrite]:
        """Return these writes and all that they may cause."""
        reached = list(writes)
        for cause in reached:
            caused = [write for trigger in self.fired_by(cause) for write in trigger.writes_after(cause)]
            for write in [*caused, *self._foreign_key_actions(cause)]:
                if write not in reached:
                    reached.append(write)
        return reached

    def fired_by(self, write: RowWrite) -> list[ProjectTrigger]:
        return [
            trigger
            for trigger in self._triggers.get(write.table, ())
            if trigger.event == write.event and (not trigger.columns or trigger.columns & write.columns)
        ]

    def recursive_trigger(self, writes: Iterable[RowWrite]) -> ProjectTrigger | None:
        """Return a trigger that one of these writes fires, and whose own writes may fire it again."""
        for cause in writes:
            for trigger in self.fired_by(cause):
                if any(trigger in self.fired_by(write) for write in self.reached_from(trigger.writes_after(cause))):
                    return trigger
        return None

    def writes_itself_before(self, table: str) -> bool:
        """Return whether a BEFORE UPDATE trigger of the table may update or insert a row of that table."""
        table = table.lower()
        before = [each for each in self._triggers.get(table, ()) if each.is_before and each.event == "UPDATE"]
        reached = self.reached_from(write for trigger in before for write in trigger.writes)
        return any(write.table == table and write.event != "DELETE" for write in reached)

    def may_replace(self, write: RowWrite) -> bool:
        """Return whether REPLACE may delete rows of the write's own table."""
        return any(self._may_replace_in(table, write) for table in self._tables_of(write))

    def _may_replace_in(self, table: SQLiteTable, write: RowWrite) -> bool:
        if write.event != "INSERT" and not _sets_unique_column(table, write):
            return False
        if write.clause:
            return write.clause == "REPLACE"
        declared = declared_clauses(self._schema.definition(table.name))
        # NOT NULL ON CONFLICT REPLACE only stores the column's default.
        return any(clause == "REPLACE" and constraint != "NULL" for constraint, clause in declared)

    def _foreign_key_actions(self, write: RowWrite) -> Iterator[RowWrite]:
        for table in self._tables_of(write):
            deletes = write.event == "DELETE" or self._may_replace_in(table, write)
            updates = _sets_unique_column(table, write)  # a parent key is unique
            for action in self._schema.actions_on(table.name):
                child = action.child.lower()
                if deletes and action.on_delete == "CASCADE":
                    yield RowWrite("DELETE", child)
                if (deletes and action.on_delete.startswith("SET")) or (updates and action.writes_on_update):
                    yield RowWrite("UPDATE", child, columns=frozenset({action.column.lower()}))

    def _tables_of(self, write: RowWrite) -> list[SQLiteTable]:
        """Return the tables that a write changes.

        A view or a virtual table is left out, because it has no rows that are captured.
        """
        return list(filter(None, map(self._schema.find, self._table_names.get(write.table, ()))))


def _sets_unique_column(table: SQLiteTable, write: RowWrite) -> bool:
    """Return whether a write sets a column of the key or of a unique index.

    An unknown name counts as unique, because it may be an alias of the rowid.
    """
    others = {column.lower() for position, column in enumerate(table.columns) if position not in table.unique}
    return not write.columns <= others
