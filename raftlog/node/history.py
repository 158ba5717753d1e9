"""An in-memory record of a node's recent elections and applied entries, for the admin's pages."""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from raftlog.operations.inspection.requests import (
    ELECTION_CAUSES,
    AppliedBatch,
    AppliedEntries,
    AppliedOutcome,
    ElectionEvent,
    GetAppliedEntries,
    ListElectionEvents,
)
from raftlog.raft.consensus import events
from raftlog.raft.server.ports import Outcome
from raftlog.utils import clock

KEPT_EVENTS: Final = 1_000
KEPT_TERMS: Final = 100
KEPT_ENTRIES: Final = 20_000  # outcomes and batches together
KEPT_BYTES: Final = 8 << 20  # of results

# The events that are kept, and the name of each kind on pages and in scripts.
KINDS: Final = {
    events.BecameFollower: "follower",
    events.LeaderFound: "follows",
    events.BecamePreCandidate: "pre-candidate",
    events.BecameCandidate: "candidate",
    events.ElectionLost: "lost",
    events.BecameLeader: "leader",
    events.SteppedDown: "stepped-down",
    events.VoteGranted: "voted",
    events.TransferStarted: "transfer",
    events.TransferAbandoned: "transfer-abandoned",
}


def leader_after(event: events.Event, node_id: str) -> str:
    """Return the leader that `event` reveals to the node `node_id`, or ""."""
    if isinstance(event, events.BecameLeader):
        return node_id
    return event.leader_id if isinstance(event, events.LeaderFound | events.BecameFollower) else ""


class Batch(NamedTuple):
    """Entries that were applied together."""

    last_index: int
    at: float  # seconds since the epoch
    outcomes: Sequence[Outcome]
    size: int  # bytes of results


class EventHistory:
    """Remembers the node's recent election events and the outcomes of its recent entries.

    Thread-safe. The event thread records events, and the state-machine thread records outcomes.
    """

    def __init__(self, node_id: str) -> None:
        # Called after each event, so that pages show it at once. run_node() sets it.
        self.on_event: Callable[[], None] = lambda: None
        # Counters since startup: entries with an outcome, those that failed, and changes of leader or term.
        self.counts = {"applied": 0, "failed": 0, "leader_changes": 0}
        self._node_id = node_id
        self._lock = threading.Lock()  # guards updates to the counters and to all fields below
        self._events: deque[ElectionEvent] = deque(maxlen=KEPT_EVENTS)
        # Failed elections soon fill _events during an outage. So for each term with a leader, the event that revealed
        # the leader is kept here too, after the latest events that may explain the election.
        self._terms: deque[list[ElectionEvent]] = deque(maxlen=KEPT_TERMS)
        self._causes: deque[ElectionEvent] = deque(maxlen=2)  # a transfer makes the leader step down
        self._leader = ("", 0)  # the latest known leader, if any, and its term
        self._batches: deque[Batch] = deque()  # the most recent ones, in order and without gaps
        # The number of outcomes in _batches, plus one per batch so that batches without outcomes are evicted too.
        self._entries = 0
        self._bytes = 0  # of the results in _batches

    def note_event(self, event: events.Event) -> None:
        if kind := KINDS.get(type(event)):
            leader = leader_after(event, self._node_id)
            noted = ElectionEvent(clock.wall_seconds(), event.term, kind, leader, str(event))
            with self._lock:
                if leader and (leader, event.term) != self._leader:
                    self._leader = (leader, event.term)
                    self.counts["leader_changes"] += 1
                    self._terms.append([*self._causes, noted])
                    self._causes.clear()
                if kind in ELECTION_CAUSES:
                    self._causes.append(noted)
                self._events.append(noted)
        self.on_event()

    def note_applied(self, last_index: int, outcomes: Sequence[Outcome]) -> None:
        """Record that the entries up to `last_index` have been applied."""
        size = sum([len(outcome.result) for outcome in outcomes])
        failed = sum([1 for outcome in outcomes if outcome.status])
        with self._lock:
            self._batches.append(Batch(last_index, clock.wall_seconds(), outcomes, size))
            self._entries += len(outcomes) + 1
            self._bytes += size
            self.counts["applied"] += len(outcomes)
            self.counts["failed"] += failed
            while self._entries > KEPT_ENTRIES or self._bytes > KEPT_BYTES:
                forgotten = self._batches.popleft()
                self._entries -= len(forgotten.outcomes) + 1
                self._bytes -= forgotten.size

    @ListElectionEvents.handler
    def newest_events(self, request: ListElectionEvents) -> list[ElectionEvent]:
        with self._lock:
            newest = list(reversed(self._events))[: request.count]
            terms = list(reversed(self._terms))[: request.terms]
        return list(dict.fromkeys([*newest, *(event for term in terms for event in reversed(term))]))

    @GetAppliedEntries.handler
    def applied_between(self, request: GetAppliedEntries) -> AppliedEntries:
        first, last = request.first, request.last
        with self._lock:
            batches = list(self._batches)
        moments, outcomes = [], []
        for batch in batches:
            if batch.last_index < first:
                moments = [AppliedBatch(batch.last_index, batch.at)]
                continue
            moments.append(AppliedBatch(batch.last_index, batch.at))
            requested = (each for each in batch.outcomes if first <= each.index <= last)
            outcomes += [AppliedOutcome(each.index, each.key, each.status, each.result) for each in requested]
            if batch.last_index >= last:
                break
        return AppliedEntries(moments, outcomes)
