"""Runs a statement that may use sequences, with the values that the leader has for them (rule: sequences).

The statement runs optimistically: this host's sequences are set to the leader's positions, and afterwards the leader is
asked to move to where the statement has left them. If another caller was faster, the statement is rolled back and runs
again, with as many values drawn ahead as it has needed. So nothing at the leader ever waits for a statement.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import psycopg
from psycopg import errors

from raftlog.backends.postgresql import keys
from raftlog.backends.postgresql.lock_functions import ABORT
from raftlog.backends.postgresql.sequence_plan import Plan, Sequence
from raftlog.client.transaction_log import TransactionLog
from raftlog.runtime import forks
from raftlog.runtime.ports import Position, Span, SpanStatus
from raftlog.runtime.ranges import MAX_AHEAD, advance, calls_between, is_beyond

MAX_LIKELY: Final = 4  # if a statement names more sequences, each is only fetched once it has been used
RELEASE: Final = "RELEASE raftlog_sequences"
_UNDO: Final = "ROLLBACK TO raftlog_sequences"


def _array(values: Iterable[object]) -> str:
    return "'{" + ",".join("NULL" if value is None else str(value) for value in values) + "}'"


@dataclass
class _Held:
    """The statement starts at `start`, and has the values up to `end` to itself."""

    span: Span
    start: Position
    end: Position


class Turn:
    """One statement, in all its attempts.

    Args:
        sequences: Those that it may use, under the names that they have in the log.
        currvals: The session's values that it may ask for, by OID, with that of lastval() last.
    """

    def __init__(
        self,
        log: TransactionLog,
        execute: Callable[[str], Any],
        plan: Plan,
        sequences: Mapping[int, Sequence],
        currvals: Mapping[int, int],
    ) -> None:
        self._log, self._execute, self._plan, self._currvals = log, execute, plan, currvals
        self._sequences = [sequences[oid] for oid in sorted(sequences)]
        self._ids = _array(sorted(sequences))
        likely = plan.likely if len(plan.likely) <= MAX_LIKELY else set()
        # OID -> the number of values to draw before the next attempt.
        self._wanted = dict.fromkeys((likely | plan.used) & sequences.keys(), 0)
        self._held: dict[int, _Held | None] = {}  # None: the log does not know the sequence
        self.drawn: dict[str, int] = {}  # the last value that the statement took from each sequence

    @forks.using_node
    def run(self, send: Callable[[], object], own: Callable[[], Collection[int]], undone: Callable[[], None]) -> None:
        """`own` returns the sequences that the transaction has restarted, and that others cannot see yet.

        `undone` is called before each further attempt. After a success, the savepoint is left for RELEASE.
        """
        attempt = 0
        while True:
            attempt += 1
            self._draw(attempt)
            before, failure = self._begin(), None
            try:
                send()
                after = self._end(restarted := own())
            except BaseException as error:
                if not isinstance(error, psycopg.Error) or not _may_depend_on_values(error):
                    self._give_up()
                    raise
                failure, after = error, self._end(restarted := (), undo=True)
            try:
                is_settled = self._settle(before, after, restarted, failure)
            except BaseException:
                self._abort(_UNDO)
                raise
            if is_settled and failure is not None:
                self._abort(RELEASE)
                raise failure
            if is_settled:
                return
            self._execute(f"{_UNDO}; {RELEASE}")
            undone()

    def _draw(self, attempt: int) -> None:
        for sequence in self._sequences:
            if (count := self._wanted.pop(sequence.oid, None)) is None:
                continue
            count *= 1 + (attempt > 3)  # it needs more each time
            span = keys.draw(self._log, sequence.name, count)
            if span is None or span.position is None:
                self._held[sequence.oid] = None
            else:
                end = advance(span.position, count if span.status is SpanStatus.DONE else 0, span.increment)
                self._held[sequence.oid] = _Held(span, span.position, end)

    def _begin(self) -> list[Any]:
        starts = [self._start_of(sequence) for sequence in self._sequences]
        arguments = (
            self._ids,
            _array(start and start.last for start in starts),
            _array(start and start.is_called for start in starts),
            _array(self._currvals),
            _array(self._currvals.values()),
        )
        try:
            return list(
                self._execute(f"SAVEPOINT raftlog_sequences; SELECT * FROM raftlog.begin_turn({', '.join(arguments)})")
            )
        except errors.InFailedSqlTransaction:
            raise
        except BaseException:
            self._give_up(has_begun=False)
            raise

    def _start_of(self, sequence: Sequence) -> Position | None:
        if (held := self._held.get(sequence.oid)) is None:
            return None
        first = advance(held.start, 1, sequence.increment).last
        if self._plan.recalls and sequence.lowest <= first <= sequence.highest:
            return Position(first, False)  # the same next value, but setval() leaves currval() alone
        return held.start

    def _end(self, own: Collection[int], *, undo: bool = False, has_begun: bool = True) -> list[Any]:
        sql = f"SELECT * FROM raftlog.end_turn({self._ids}, {has_begun}, {undo}, {_array(own)})"
        return list(self._execute(f"{_UNDO}; {sql}" if undo else sql))

    def _give_up(self, *, has_begun: bool = True) -> None:
        while True:
            try:
                self._end((), undo=True, has_begun=has_begun)
            except errors.QueryCanceled:  # the turn must end, or this host could not use the sequences any more
                has_begun = False
                continue
            except psycopg.Error:  # a lost connection has ended it
                pass
            break
        self._abort(RELEASE)

    def _abort(self, first: str) -> None:
        """Leave the transaction aborted, as the statement's failure would have."""
        with suppress(psycopg.Error):
            self._execute(f"{first}; {ABORT}")

    def _settle(self, before: list[Any], after: list[Any], own: Collection[int], failure: Exception | None) -> bool:
        """Tell the leader what the statement has done. Returns False if it has to run again."""
        moved: dict[Sequence, Position] = {}
        for sequence, (*start, steals), (*end, steals_now, used) in zip(self._sequences, before, after, strict=True):
            if end[0] is None or sequence.oid in own:
                continue
            if steals_now != steals:
                return self._start_over()
            if end != start:
                is_cached = end[1] and used is not None and 0 <= (end[0] - used) // sequence.increment < sequence.cache
                moved[sequence] = Position(used if is_cached else end[0], end[1])
        self._plan.used |= {sequence.oid for sequence in moved}
        suspects = self._sequences if isinstance(failure, errors.SequenceGeneratorLimitExceeded) else moved
        self._wanted = {sequence.oid: 0 for sequence in suspects if sequence.oid not in self._held}
        return not self._wanted and self._report(moved)

    def _report(self, moved: dict[Sequence, Position]) -> bool:
        known = {each: held for each in self._sequences if (held := self._held.get(each.oid)) is not None}
        ends = [(sequence, known[sequence], end) for sequence, end in moved.items() if sequence in known]
        claims = [self._claim(*each) for each in ends]
        if not all(claims) or not all(self._set(*each) for each in ends):
            return False
        self.drawn = {sequence.name: end.last for sequence, end in moved.items() if end.is_called}
        for sequence, held in known.items():  # release what was drawn but not used
            end, increment = moved.get(sequence, held.start), sequence.increment
            if is_beyond(held.end, end, increment) and calls_between(held.start, end, increment) is not None:
                keys.move(self._log, sequence.name, held.span, end)
        return True

    def _start_over(self) -> bool:
        """The turn was stolen, so the thief has probably moved the sequences."""
        self._wanted |= {oid: 0 for oid, held in self._held.items() if held is not None and held.start == held.end}
        return False

    def _claim(self, sequence: Sequence, held: _Held, end: Position) -> bool:
        """Acquire the values that the statement has used beyond its own."""
        count = calls_between(held.start, end, sequence.increment)
        if count is None and sequence.cycles:  # it has used the rest of this cycle
            end = Position(sequence.highest if sequence.increment > 0 else sequence.lowest, True)
        elif count is None:
            return True
        if not is_beyond(end, held.end, sequence.increment):
            return True
        # A reservation waits for apply, which the statement's row locks may block. So a short one is undone first.
        if span := keys.move(self._log, sequence.name, held.span, end, may_reserve=not count or count > MAX_AHEAD):
            held.span, held.end = span, end
            return True
        self._wanted[sequence.oid] = count or 0
        return False

    def _set(self, sequence: Sequence, held: _Held, end: Position) -> bool:
        """Replicate a setval() or the start of another cycle. Like those, this is not undone by a rollback."""
        if calls_between(held.start, end, sequence.increment) is not None:
            return True
        if keys.set_position(self._log, sequence.name, held.span, end, is_conditional=sequence.cycles):
            return True
        self._wanted[sequence.oid] = 0
        return False


def _may_depend_on_values(error: psycopg.Error) -> bool:
    """Timeouts, deadlocks and lost connections would not go away with other values."""
    return (
        error.sqlstate is not None and error.sqlstate[:2] not in ("08", "40", "53", "57") and error.sqlstate != "55P03"
    )
