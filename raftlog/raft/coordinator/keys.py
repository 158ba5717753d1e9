"""Auto-increment keys for optimistic transactions on SQLite (rule: keys in order).

A sequence is a number in the leader's memory. The sequence starts at the table's counter, which each request brings
along, and is forgotten with the leadership. Certification rejects a key that is out of order, so nothing needs to be
stored.
"""

import itertools
from collections.abc import Callable, Mapping
from math import inf
from typing import NamedTuple

from raftlog.raft.coordinator.messages import AllocatedKeys, Callbacks, KeyRequest

# Called with the keys, or with None if no leader answered in time.
type AllocationDone = Callable[[AllocatedKeys | None], None]


class _Pending(NamedTuple):
    request: KeyRequest
    deadline: float
    done: AllocationDone


class Allocations:
    """The callers on this node that wait for keys."""

    def __init__(self, first_id: int) -> None:
        self.pending: dict[int, _Pending] = {}
        # The leader remembers its answers by ID, so a node that has restarted must not use the same IDs again.
        self._ids = itertools.count(first_id)

    def add(self, request: KeyRequest, deadline: float, done: AllocationDone) -> None:
        self.pending[next(self._ids)] = _Pending(request, deadline, done)

    def receive(self, allocated: Mapping[int, AllocatedKeys]) -> Callbacks:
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
        # Table -> the epoch of the table's counter, and the last key that was allocated.
        self._last: dict[str, tuple[int, int]] = {}
        # Node -> the keys for that node's last request. The node repeats an allocation until it has the answer.
        self.allocated: dict[str, dict[int, AllocatedKeys]] = {}

    def update(self, node_id: str, allocations: Mapping[int, KeyRequest]) -> None:
        """Allocate the keys that a node asks for, unless it has asked for them before."""
        known = self.allocated.get(node_id, {})
        self.allocated[node_id] = {
            each: known.get(each) or self._allocate(request) for each, request in allocations.items()
        }

    def _allocate(self, request: KeyRequest) -> AllocatedKeys:
        epoch, last = self._last.get(request.table, (-1, 0))
        if request.epoch >= epoch:
            epoch, last = request.epoch, max(request.counter, last if request.epoch == epoch else 0)
        self._last[request.table] = (epoch, last + request.count)
        return AllocatedKeys(last + 1, self._term)
