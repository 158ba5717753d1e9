"""Auto-increment keys for optimistic transactions on SQLite (rule: keys in order).

A sequence is a number in the leader's memory. It starts at the table's counter, which each request brings along, and it
is forgotten with the leadership. Certification rejects a key that is out of order, so nothing needs to be stored.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping
from math import inf
from typing import NamedTuple

from raftlog.coordinator.messages import Callbacks, Draw, DrawnKeys

# Called with the keys, or with None if no leader answered in time.
DrawDone = Callable[[DrawnKeys | None], None]


class _Pending(NamedTuple):
    draw: Draw
    deadline: float
    done: DrawDone


class Allocations:
    """The callers on this node that wait for keys."""

    def __init__(self, first_id: int) -> None:
        self.pending: dict[int, _Pending] = {}
        # The leader remembers its answers by ID, so a node that has restarted must not use the same IDs again.
        self._ids = itertools.count(first_id)

    def add(self, draw: Draw, deadline: float, done: DrawDone) -> None:
        self.pending[next(self._ids)] = _Pending(draw, deadline, done)

    def receive(self, allocated: Mapping[int, DrawnKeys]) -> Callbacks:
        return [(self.pending.pop(each).done, keys) for each, keys in allocated.items() if each in self.pending]

    @property
    def next_deadline(self) -> float:
        return min((each.deadline for each in self.pending.values()), default=inf)

    def expire(self, now: float) -> Callbacks:
        """Fail the callers whose deadline is no later than `now`."""
        late = [each for each, pending in self.pending.items() if pending.deadline <= now]
        return [(self.pending.pop(each).done, None) for each in late]


class Sequences:
    """The sequences of the leader of one term."""

    def __init__(self, term: int) -> None:
        self._term = term
        # Table -> the epoch of its counter, and the last key that was allocated.
        self._last: dict[str, tuple[int, int]] = {}
        # Node -> the keys for its last request. It repeats an allocation until it has the answer.
        self.allocated: dict[str, dict[int, DrawnKeys]] = {}

    def update(self, node_id: str, allocations: Mapping[int, Draw]) -> None:
        """Allocate the keys that a node asks for, unless it has asked for them before."""
        known = self.allocated.get(node_id, {})
        self.allocated[node_id] = {each: known.get(each) or self._allocate(draw) for each, draw in allocations.items()}

    def _allocate(self, draw: Draw) -> DrawnKeys:
        epoch, last = self._last.get(draw.table, (-1, 0))
        if draw.epoch >= epoch:
            epoch, last = draw.epoch, max(draw.counter, last if draw.epoch == epoch else 0)
        self._last[draw.table] = (epoch, last + draw.count)
        return DrawnKeys(last + 1, self._term)
