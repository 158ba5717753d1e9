"""Reads and raises PostgreSQL's sequences. apply.key_counters.KeyCounters documents the methods.

A sequence is named as in an entry: with its schema, and quoted where necessary.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from raftlog.apply.administration import administration_of
from raftlog.apply.key_counters import Counters, KeyCounters
from raftlog.apply.transactions.write_set import SequencePositions, WriteSet
from raftlog.backends.postgresql.snapshot.sql_dump import sequence_positions

_USED_SEQUENCES: Final = (
    "SELECT format('%I.%I', schemaname, sequencename), last_value FROM pg_sequences "
    "WHERE schemaname !~ '^(pg_|raftlog$|raftlog_replaced_)' "
    "AND last_value IS NOT NULL AND increment_by > 0 AND NOT cycle"
)


class DatabaseKeyCounters(KeyCounters):
    def read_database(self) -> Counters:
        with administration_of(self.connection).querying() as query:
            return dict(query(_USED_SEQUENCES))

    def read_backup(self, path: Path, size: int) -> Counters:
        positions = sequence_positions(path, size)
        return {name: _last_key(last, is_called) for name, last, is_called in positions if not _is_own(name)}

    def follow(self, write_set: WriteSet) -> Iterator[tuple[str, int]]:
        for step in write_set.steps:
            if isinstance(step, SequencePositions):
                for name, last, is_called in step.positions:
                    yield name, _last_key(last, is_called)

    def raising(self, counters: Counters, base: int) -> WriteSet:
        """Without a base, an entry moves a sequence only forward once any entry has written (rule: sequences).

        Until then the sequences are those of the backup, and the caller passes only higher values.
        """
        return WriteSet.of_steps([SequencePositions([(name, key, True) for name, key in counters.items()])])


def _last_key(last: int, is_called: bool) -> int:
    """A sequence that has not been called has yet to issue `last`."""
    return last if is_called else last - 1


def _is_own(name: str) -> bool:
    return name.startswith("raftlog.")
