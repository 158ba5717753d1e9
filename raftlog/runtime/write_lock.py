"""The requesting side of the cluster's write lock. The leader's side is in write_lock_queue.py.

A request is resent to the leader until it is answered, so lost messages and leader changes need no special handling. It
succeeds once the lock is granted *and* this node has applied everything that was in the leader's log at that time, so
that the caller starts from the newest state. Otherwise it fails at its deadline, or earlier if there is no leader,
unless it is for the schema lock.

Monitor: held, in every method.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import Final

from raftlog.consensus.raft import Raft
from raftlog.consensus.state import Role
from raftlog.runtime.deferred import DeferredCalls
from raftlog.runtime.ports import WriteLockGranted, WriteLockReleased, WriteLockRequest
from raftlog.runtime.write_lock_queue import Holder, WriteLockQueue

REPEAT: Final = 0.5  # seconds after which a request without an answer is sent again

# Called outside the monitor: whether the write lock was granted.
WriteLockDone = Callable[[bool], None]


@dataclass(slots=True)
class _Asked:
    """A pending request."""

    is_schema_lock: bool
    deadline: float
    done: WriteLockDone
    # This node must have applied this entry before the caller is answered. 0: the lock is not granted yet.
    index: int = 0
    repeat_at: float = 0.0  # when to ask again. Changes: _ask()


class WriteLocks:
    """The requests of this node's callers to the leader, which may be this node itself."""

    def __init__(self, raft: Raft, queue: WriteLockQueue) -> None:
        self._raft = raft
        self._queue = queue
        # Key of a transaction that waits for the lock -> its request, from take() until its answer or release().
        self.asked: dict[bytes, _Asked] = {}
        # Messages for the present leader, until take_messages(). A change of leadership drops them.
        self.to_send: list[WriteLockRequest | WriteLockReleased] = []

    # From callers

    def take(self, key: bytes, is_schema_lock: bool, deadline: float, done: WriteLockDone, now: float) -> None:
        asked = self.asked[key] = _Asked(is_schema_lock, deadline, done)
        self._ask(key, asked, now)

    def renew(self, key: bytes, is_schema_lock: bool, now: float) -> None:
        self._request(key, is_schema_lock, True, now)

    def release(self, key: bytes) -> None:
        self.asked.pop(key, None)
        raft = self._raft
        if raft.role is Role.LEADER:
            self._queue.release(key)
        elif raft.leader_id:
            self.to_send.append(WriteLockReleased(raft.current_term, raft.node_id, raft.leader_id, key))

    def _ask(self, key: bytes, asked: _Asked, now: float) -> None:
        asked.repeat_at = now + REPEAT
        self._request(key, asked.is_schema_lock, False, now)

    def _request(self, key: bytes, is_schema_lock: bool, is_renewal: bool, now: float) -> None:
        raft = self._raft
        if raft.role is Role.LEADER:
            has_it = self._queue.ask(key, raft.node_id, is_schema_lock=is_schema_lock, is_renewal=is_renewal, now=now)
            if has_it and self._queue.holder is not None:
                self.granted(key, self._queue.holder.index)
        elif raft.leader_id:
            self.to_send.append(
                WriteLockRequest(raft.current_term, raft.node_id, raft.leader_id, key, is_schema_lock, is_renewal)
            )

    # From the leader, and from peers

    def receive(self, message: WriteLockRequest | WriteLockReleased, now: float) -> WriteLockGranted | None:
        """Handle a peer's message on the leader. Returns the grant if the sender already holds the lock."""
        if self._raft.role is not Role.LEADER:
            return None
        if isinstance(message, WriteLockReleased):
            self._queue.release(message.key)
            return None
        has_it = self._queue.ask(
            message.key, message.sender, is_schema_lock=message.is_schema_lock, is_renewal=message.is_renewal, now=now
        )
        return self.grant_message(self._queue.holder) if has_it and self._queue.holder is not None else None

    def grant_message(self, holder: Holder) -> WriteLockGranted:
        raft = self._raft
        return WriteLockGranted(raft.current_term, raft.node_id, holder.node_id, holder.key, holder.index)

    def granted(self, key: bytes, index: int) -> None:
        """Record a grant to a local caller, which is notified once this node has applied `index`."""
        asked = self.asked.get(key)
        # If there is no request, this is a duplicate grant, or the caller gave up and its release is in flight.
        if asked is not None:
            asked.index = index

    def take_messages(self, peer: str) -> list[WriteLockRequest | WriteLockReleased]:
        """The messages to send to `peer` now."""
        if not self.to_send:
            return []
        messages = [message for message in self.to_send if message.recipient == peer]
        self.to_send = [message for message in self.to_send if message.recipient != peer]
        return messages

    def leadership_changed(self, now: float) -> None:
        """Send every pending request to the new leader, regardless of what the old one granted."""
        self.to_send.clear()
        for key, asked in self.asked.items():
            asked.index = 0
            self._ask(key, asked, now)

    # Completion

    def take_ready(self, now: float) -> DeferredCalls:
        """Notify the callers that hold the lock or have timed out, and resend the other requests."""
        ready: DeferredCalls = []
        for key, asked in list(self.asked.items()):
            if asked.index and asked.index <= self._raft.last_applied:
                del self.asked[key]
                ready.append((asked.done, True))
            elif asked.deadline <= now or (
                asked.repeat_at <= now and not self._raft.leader_id and not asked.is_schema_lock
            ):
                # Without a leader there is no write lock. The proposal itself waits for the next leader.
                self.release(key)
                ready.append((asked.done, False))
            elif asked.repeat_at <= now:
                self._ask(key, asked, now)
        return ready

    @property
    def next_deadline(self) -> float:
        return min((min(asked.deadline, asked.repeat_at) for asked in self.asked.values()), default=inf)

    def end_all(self) -> DeferredCalls:
        """Fail every pending request, because the node is shutting down or has stopped serving."""
        ended: DeferredCalls = [(asked.done, False) for asked in self.asked.values()]
        self.asked.clear()
        return ended
