"""Reads and raises PostgreSQL's sequences. apply.key_counters.KeyCounters documents the methods.

A sequence is named as in an entry: with its schema, and quoted where necessary. It keeps its name if its table is
renamed, so in a database it also counts under the name that it would have in a new table.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from raftlog.apply.administration import administration_of
from raftlog.apply.key_counters import NEW_TABLES_VIEW, USED_KEYS_VIEW, Counter, Counters, KeyCounters, view_query
from raftlog.apply.transactions.write_set import (
    HAS_STATEMENTS,
    SequencePositions,
    Statement,
    StatementResult,
    WriteSet,
)
from raftlog.backends.postgresql.snapshot.sql_dump import sequence_positions
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__, used_keys=USED_KEYS_VIEW, new_tables=NEW_TABLES_VIEW)
# No server has this version, so hosts compare the names of the view's objects, and not their digests.
_ANY_SERVER: Final = 0


class DatabaseKeyCounters(KeyCounters):
    def read_database(self) -> Counters:
        with administration_of(self.connection).querying() as query:
            self._keep(sql for name, sql in query(_SQL["view_definitions"]) if name == USED_KEYS_VIEW)
            return dict(query(_SQL["used_sequences"]))

    def read_backup(self, path: Path, size: int) -> Counters:
        positions = sequence_positions(path, size, on_view=lambda sql: self._keep([sql]))
        return {name: _last_key(last, is_called) for name, last, is_called in positions if not _is_own(name)}

    def follow(self, write_set: WriteSet) -> Iterator[tuple[str, int]]:
        for step in write_set.steps:
            if isinstance(step, SequencePositions):
                for name, last, is_called in step.positions:
                    yield name, _last_key(last, is_called)
            elif isinstance(step, Statement):
                self._keep([step.sql])

    def raising(self, counters: Counters, base: int) -> WriteSet:
        """Return the write set that records these counters, and raises the sequences to them.

        Without a base, an entry moves a sequence only forward once any entry has written (rule: sequences). Until then
        the sequences are those of the backup, and the caller passes no lower values.
        """
        with administration_of(self.connection).querying() as query:
            [(schema,)] = query(_SQL["own_schema"])
        view = f"{schema}.{USED_KEYS_VIEW}"
        names = (f"view {view}", f"column {view}.used_keys", f"query of {view}", f"owner and privileges of {view}")
        result = StatementResult(_ANY_SERVER, dict.fromkeys(names, b"exists"), [], [], [])
        keeping = Statement(f"CREATE OR REPLACE VIEW {view} AS {view_query(counters)}", [], result=result)
        positions = SequencePositions([(name, key, True) for name, key in counters.items()])
        return WriteSet.of_steps([keeping, positions], flags=HAS_STATEMENTS)

    def view_name(self, cursor: Any, view: str) -> str:
        cursor.execute(_SQL["own_schema"])
        [(schema,)] = cursor.fetchall()
        return f"{schema}.{view}"

    def view_definitions(self, cursor: Any, view: str) -> list[str]:
        cursor.execute(_SQL["view_definitions"])
        return [sql for name, sql in cursor.fetchall() if name == view]

    def tables(self, cursor: Any) -> set[str]:
        cursor.execute(_SQL["tables"])
        return {name for (name,) in cursor.fetchall()}

    def existing(self, cursor: Any) -> set[Counter]:
        cursor.execute(_SQL["sequences"])
        return {Counter(name, table, oid) for name, table, oid in cursor.fetchall()}

    def continue_after(self, counter: Counter, key: int) -> None:
        with self.connection.cursor() as cursor:
            cursor.execute(_SQL["lagging_sequence"], {"oid": counter.identity, "key": key})
            for name, last in cursor.fetchall():
                cursor.execute("SELECT setval(%s, %s)", [name, last])


def _last_key(last: int, is_called: bool) -> int:
    """Return the last key that a sequence has issued. A sequence that has not been called has yet to issue `last`."""
    return last if is_called else last - 1


def _is_own(name: str) -> bool:
    return name.startswith("raftlog.")
