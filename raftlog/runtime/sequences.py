"""The leader's sequences, from which optimistic transactions on SQLite draw auto-increment keys (rule: keys in order).

A sequence is a number in the leader's memory. It starts at the table's counter, which each request brings along, and it
is forgotten with the leadership. Certification rejects a key that is out of order, so nothing needs to be stored.

Monitor: held, in every method. Methods return the calls to run outside the monitor instead of making them.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from math import inf
from typing import NamedTuple

from raftlog.consensus.raft import Raft
from raftlog.consensus.state import Role
from raftlog.runtime.deferred import DeferredCalls
from raftlog.runtime.ports import Draw, DrawnKeys, DrawRequest, DrawResponse

# Called with the keys, or with None if no leader answered in time.
DrawDone = Callable[[DrawnKeys | None], None]


class _Asked(NamedTuple):
    draw: Draw
    deadline: float
    done: DrawDone


class Sequences:
    """The draws of this node's callers and, on the leader, the sequences."""

    def __init__(self, raft: Raft, first_id: int) -> None:
        self._raft = raft
        # Table -> the epoch of its counter, and the last key that was drawn.
        self._last: dict[str, tuple[int, int]] = {}
        # Request id -> a draw without an answer.
        self._asked: dict[int, _Asked] = {}
        self.unsent: list[int] = []
        # An answer to a request from before a restart must not match.
        self._ids = itertools.count(first_id)

    def draw(self, draw: Draw, deadline: float, done: DrawDone) -> None:
        request_id = next(self._ids)
        self._asked[request_id] = _Asked(draw, deadline, done)
        self.unsent.append(request_id)

    def ask_again(self) -> None:
        """Resend every draw after the connection to the leader was lost. A lost answer leaves a gap in the keys."""
        self.unsent = list(self._asked)

    def leadership_changed(self) -> None:
        self._last.clear()
        self.ask_again()

    def take_requests(self, peer: str) -> list[DrawRequest]:
        """Return the requests to send to `peer` now."""
        raft = self._raft
        if not self.unsent or peer != raft.leader_id:
            return []
        unsent, self.unsent = self.unsent, []
        asked = [(request_id, self._asked[request_id].draw) for request_id in unsent if request_id in self._asked]
        return [DrawRequest(raft.current_term, raft.node_id, peer, *each) for each in asked]

    def ask_itself(self) -> DeferredCalls:
        responses = [self.receive_request(request) for request in self.take_requests(self._raft.node_id)]
        return [call for response in responses if response for call in self.receive_response(response)]

    def receive_request(self, request: DrawRequest) -> DrawResponse | None:
        """Return None if this node does not lead. The sender asks again when it hears of the next leader."""
        raft, draw = self._raft, request.draw
        if raft.role is not Role.LEADER or request.term != raft.current_term:
            return None
        epoch, last = self._last.get(draw.table, (-1, 0))
        if draw.epoch >= epoch:
            epoch, last = draw.epoch, max(draw.counter, last if draw.epoch == epoch else 0)
        self._last[draw.table] = (epoch, last + draw.count)
        keys = DrawnKeys(last + 1, raft.current_term)
        return DrawResponse(raft.current_term, raft.node_id, request.sender, request.request_id, keys)

    def receive_response(self, response: DrawResponse) -> DeferredCalls:
        asked = self._asked.get(response.request_id)
        if asked is None or response.term != self._raft.current_term:
            return []
        del self._asked[response.request_id]
        return [(asked.done, response.keys)]

    @property
    def next_deadline(self) -> float:
        return min((asked.deadline for asked in self._asked.values()), default=inf)

    def expire(self, now: float) -> DeferredCalls:
        """Fail the draws whose deadline is no later than `now`."""
        late = [request_id for request_id, asked in self._asked.items() if asked.deadline <= now]
        return [(self._asked.pop(request_id).done, None) for request_id in late]
