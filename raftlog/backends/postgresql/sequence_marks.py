"""The replicated state of sequences, as entries and commands change it (rule: sequences).

Only the connection that applies the log calls these functions. Their results never depend on a host's own sequences.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

import psycopg

from raftlog.runtime.ports import Position, Reserved
from raftlog.runtime.ranges import advance, is_beyond
from raftlog.state_machine.transactions.certify import ApplyStatus, Refused
from raftlog.state_machine.transactions.write_set import Reserve, SequenceState

FORGET_DROPPED: Final = "SELECT raftlog.forget_dropped_sequences()"
_STORE: Final = "SELECT raftlog.store_sequence(%s, %s, %s, %s, %s, %s, %s, %s), raftlog.rest_sequence(%s, %s)"


class Stored(NamedTuple):
    """A row of raftlog_sequences, with the sequence's increment and the last value before it is exhausted."""

    identity: str
    epoch: int
    leader: str
    start: Position
    mark: Position
    increment: int
    end: int

    def set_to(self, position: Position) -> Stored:
        return self._replace(epoch=self.epoch + 1, start=position, mark=position)


def load(cursor: psycopg.Cursor[Any], name: str) -> Stored | None:
    row = cursor.execute("SELECT * FROM raftlog.stored_sequence(to_regclass(%s))", (name,)).fetchone()
    return None if row is None else Stored(row[0], row[1], row[2], Position(*row[3:5]), Position(*row[5:7]), *row[7:])


def _store(cursor: psycopg.Cursor[Any], name: str, stored: Stored, *, may_go_back: bool = False) -> None:
    cursor.execute(_STORE, (name, *stored[:3], *stored.start, *stored.mark, name, may_go_back))


def reserve(cursor: psycopg.Cursor[Any], step: Reserve, index: int, schema: int) -> Reserved:
    """Apply a reservation. Repeating it changes nothing, so callers that ask at the same time cause no gap."""
    stored = load(cursor, step.sequence)
    if stored is None:
        raise Refused(ApplyStatus.CONFLICT, f"sequence {step.sequence} no longer exists")
    if step.sets and step.epoch not in (None, stored.epoch):
        raise Refused(ApplyStatus.CONFLICT, f"sequence {step.sequence} was set in the meantime")
    if step.sets and step.position is not None:
        stored = stored.set_to(step.position)
    if stored.leader != step.leader:
        stored = stored._replace(leader=step.leader, start=stored.mark)
    base = step.position if step.position is not None and step.epoch == stored.epoch else stored.start
    mark, end = advance(base, step.count, stored.increment), Position(stored.end, True)
    if is_beyond(mark, end, stored.increment):
        mark = end
    if is_beyond(mark, stored.mark, stored.increment):
        stored = stored._replace(mark=mark)
    stored = stored._replace(identity=stored.identity or f"{index} {step.sequence}")
    _store(cursor, step.sequence, stored, may_go_back=step.sets)
    return Reserved(*stored, index, schema)


def apply_state(cursor: psycopg.Cursor[Any], step: SequenceState) -> None:
    if (stored := load(cursor, step.sequence)) is not None:
        seize(cursor, step.sequence, step.position)
        if not step.is_scratch:
            _store(cursor, step.sequence, stored.set_to(step.position))


def seize(cursor: psycopg.Cursor[Any], name: str, position: Position) -> None:
    """Set this host's sequence, and keep other sessions from using it until the transaction ends."""
    cursor.execute("SELECT raftlog.seize_sequence(%s, %s, %s)", (name, *position))


def set_mark(cursor: psycopg.Cursor[Any], name: str, position: Position) -> None:
    if (stored := load(cursor, name)) is not None:
        _store(cursor, name, stored.set_to(position))


def take(cursor: psycopg.Cursor[Any], name: str, count: int) -> range | None:
    """Return a command's next values, which follow all that are reserved. None: the sequence has too few left."""
    if (stored := load(cursor, name)) is None:
        return None
    mark, increment = advance(stored.mark, count, stored.increment), stored.increment
    if is_beyond(mark, Position(stored.end, True), increment):
        return None
    _store(cursor, name, stored.set_to(mark))
    return range(advance(stored.mark, 1, increment).last, mark.last + increment, increment)
