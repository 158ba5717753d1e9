"""Decides which statements run with `recursive_triggers` in a schema with triggers (rule: replace beside triggers).

SQLite fires DELETE triggers, and therefore the capture triggers, for the rows that REPLACE deletes only with that
setting. The project's triggers must behave as if it were off. A statement that may replace rows thus gets the setting
if none of them can tell the difference, and is refused otherwise.
"""

from typing import Final

from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.backends.sqlite3.schema.trigger_graph import TriggerGraph
from raftlog.backends.sqlite3.sql.row_writes import RowWrite
from raftlog.exceptions.database import NotReplicable

MAX_DECISIONS: Final = 1000  # that are cached


class RecursionCheck:
    """Caches its decisions until the schema changes. Callers hold the connection's lock."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        self._graph: TriggerGraph | None = None
        self._generation = schema.generation  # of `_graph` and `_decisions`
        self._decisions: dict[tuple[RowWrite, ...], bool] = {}

    def is_needed(self, writes: tuple[RowWrite, ...]) -> bool:
        """Return whether a statement with these writes needs the setting. Raises NotReplicable if it cannot have it."""
        if self._graph is None or self._generation != self._schema.generation:
            self._graph = TriggerGraph(self._schema)
            self._generation = self._schema.generation
            self._decisions.clear()
        if writes not in self._decisions:
            if len(self._decisions) >= MAX_DECISIONS:
                self._decisions.clear()
            self._decisions[writes] = _decide(self._graph, writes)
        return self._decisions[writes]


def _decide(graph: TriggerGraph, writes: tuple[RowWrite, ...]) -> bool:
    reached = graph.reached_from(writes)
    replacing = [write for write in reached if graph.may_replace(write)]
    if not replacing:
        return False
    for write in replacing:
        if triggers := graph.fired_by(RowWrite("DELETE", write.table)):
            effect = f"fire the DELETE trigger {triggers[0].name!r}, which REPLACE does not"
            raise _refusal(_source_of(write, graph, reached), write.table, effect)
    if trigger := graph.recursive_trigger(reached):
        write = replacing[0]
        raise _refusal(_source_of(write, graph, reached), write.table, f"let the trigger {trigger.name!r} fire itself")
    return True


def _source_of(write: RowWrite, graph: TriggerGraph, reached: list[RowWrite]) -> str:
    """Describe where the clause under which this write replaces rows is to be found."""
    if not write.clause:
        return "the table's ON CONFLICT REPLACE"
    for cause in reached:
        for trigger in graph.fired_by(cause):
            added = [own for own in trigger.writes if own.clause == "REPLACE" and not cause.clause]
            if write in graph.reached_from(added):
                return f"in the trigger {trigger.name!r}, REPLACE"
    return "the statement's REPLACE"


def pinned_row_refusal(table: str) -> NotReplicable:
    """Return the error for SQLITE_CONSTRAINT_PINNED, which SQLite raises only because of the capture triggers.

    While an UPDATE fires DELETE triggers for a row that it replaces, nothing else may write to the table.
    """
    return _refusal("an UPDATE with REPLACE", table, "keep a foreign key action or trigger from writing to their table")


def _refusal(source: str, table: str, effect: str) -> NotReplicable:
    return NotReplicable(
        f"{source} may delete rows of {table!r}, and raftlog cannot capture them, because that would {effect}. "
        "The statement changed nothing. Remove the REPLACE, and use an upsert: INSERT … ON CONFLICT (…) DO UPDATE, or "
        "bulk_create(update_conflicts=True)"
    )
