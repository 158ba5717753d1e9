"""The leader's view of PostgreSQL's sequences: where each one stands, and how far it is reserved (rule: sequences).

The leader hands out only values up to a *mark* that is in the log, so its successor can continue after that mark. It
never proposes anything itself. It tells a caller what to reserve, and that caller brings back the entry's result.

Monitor: held, in every method.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from raftlog.consensus.entries import COMMAND, SCHEMA
from raftlog.runtime.ports import Move, Position, Reserved, Span, SpanStatus

MAX_AHEAD: Final = 1_024  # values that are reserved before they are needed, and that a failover skips
_EARLY: Final = 64  # from this size on, a range is extended before it runs out


def advance(position: Position, count: int, increment: int) -> Position:
    """Return the position after `count` calls of nextval(), ignoring the sequence's limits."""
    return Position(position.last + increment * (count - (not position.is_called)), True) if count else position


def is_beyond(one: Position, other: Position, increment: int) -> bool:
    sign = 1 if increment > 0 else -1
    return (one.last * sign, one.is_called) > (other.last * sign, other.is_called)


def calls_between(before: Position, after: Position, increment: int) -> int | None:
    """Return how many calls of nextval() lead from one position to the other, or None if no number does."""
    if after == before:
        return 0
    steps, rest = divmod(after.last - advance(before, 1, increment).last, increment)
    return steps + 1 if after.is_called and steps >= 0 and not rest else None


@dataclass(slots=True)
class _Range:
    reserved: Reserved  # the newest that a caller has brought
    position: Position
    moves: int = 0
    is_extending: bool = False  # a caller has been asked to extend it early

    @property
    def version(self) -> str:
        return f"{self.reserved.leader} {self.reserved.identity} {self.reserved.epoch} {self.moves}"

    @property
    def ahead(self) -> int:
        """Grow with use, so that a sequence that is rarely used or nearly exhausted loses little in a failover."""
        reserved, last = self.reserved, self.position.last
        used = (last - reserved.start.last) // reserved.increment + self.position.is_called - reserved.start.is_called
        return max(0, min(MAX_AHEAD, 4 * used, (reserved.end - last) // reserved.increment // 64))


class Ranges:
    """The sequences of one leadership. `leader` is a name that no other leadership has."""

    def __init__(self, leader: str) -> None:
        self._leader = leader
        self._ranges: dict[str, _Range] = {}  # by Reserved.identity
        self._names: dict[str, Reserved] = {}  # the newest result for each name
        self._doubted_until = 0  # the last entry that may have changed a sequence

    def appended(self, payloads: Iterable[bytes], last_index: int) -> None:
        """Commands and schema entries change sequences as they are applied, so each must be looked up again."""
        if any(payload[0] in (COMMAND, SCHEMA) for payload in payloads):
            self._doubted_until = last_index

    def move(self, name: str, count: int, move: Move) -> Span:
        """Hand out the next `count` values, or move the sequence to `move.to`."""
        is_current = move.reserved is not None and self._learn(name, move.reserved)
        if (known := self._names.get(name)) is None:
            return Span(SpanStatus.RESERVE, self._leader, wanted=count or 1)
        found = self._ranges[known.identity]
        reserved, before, increment = found.reserved, found.position, found.reserved.increment

        def answer(status: SpanStatus, at: Position, wanted: int = 0) -> Span:
            return Span(status, self._leader, reserved.epoch, at, wanted, found.version, increment, reserved.schema)

        if not is_current and known.entry < self._doubted_until:
            return answer(SpanStatus.RESERVE, before, count or 1)
        after = move.to or advance(before, count, increment)
        if move.to is not None and move.version != found.version:
            return answer(SpanStatus.REFUSED, before)
        if after != before and is_beyond(after, Position(reserved.end, True), increment):
            return answer(SpanStatus.REFUSED, before)
        if is_beyond(after, reserved.mark, increment):
            return answer(SpanStatus.RESERVE, move.to or before, count + found.ahead)
        if move == Move() and not count and before == reserved.mark and before.last != reserved.end:
            return answer(SpanStatus.RESERVE, before, 1 + found.ahead)  # the caller is about to use some
        found.position, ahead = after, found.ahead
        found.moves += after != before
        is_low = ahead >= _EARLY and (reserved.mark.last - after.last) // increment <= ahead // 2
        if not is_low or found.is_extending or move.to is not None:  # after a statement, its locks may block apply
            return answer(SpanStatus.DONE, before)
        found.is_extending = True
        return answer(SpanStatus.DONE, before, count + ahead)

    def _learn(self, name: str, reserved: Reserved) -> bool:
        """Results may arrive in any order. One that was meant for another leader may already have been used."""
        if reserved.leader != self._leader:
            return False
        if name not in self._names or self._names[name].entry < reserved.entry:
            self._names[name] = reserved
        found = self._ranges.get(reserved.identity)
        if found is None or found.reserved.epoch < reserved.epoch:
            self._ranges[reserved.identity] = _Range(reserved, reserved.start)
        elif found.reserved.entry < reserved.entry:
            found.reserved, found.is_extending = reserved._replace(start=found.reserved.start), False
        return True
