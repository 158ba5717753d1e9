"""A node's claims to the write lock, on behalf of its callers. The leader's side is in lock_table.py.

A caller has the lock once the claim is granted *and* this node has applied the rows that were in the leader's log at
that time. The caller then renews the lock. A renewal also resumes a lock that has lapsed, if nobody else has used the
lock since. A node that cannot apply those rows in time gives the lock back, and lists no claims until it has caught up.

A claim that is behind another one of the same node cannot be granted before the earlier one has ended. The later claim
is therefore sent with the earlier claim's proposal or release, instead of in a message of its own.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from math import inf
from typing import Final

from msgspec.structs import replace

from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.state import Role
from raftlog.raft.coordinator.lock_table import LEASE
from raftlog.raft.coordinator.messages import Callbacks, ClaimAnswer, ClaimStatus, CoordinatorResponse, WriteLockClaim
from raftlog.raft.coordinator.visibility import changes_no_rows

CONFIRMED_FOR: Final = LEASE / 2  # seconds for which the leader's answer is enough for a renewal
USABLE_WITHIN: Final = 1.0  # seconds after a grant in which this node must apply the log, while all other writers wait
# A node that gives the lock back twice within SLOW_FOR seconds then does not ask for SLOW_PAUSE seconds.
SLOW_FOR: Final = 10.0
SLOW_PAUSE: Final = 3.0
# Seconds. A claim with a shorter timeout is always sent at once, because the claim needs a response to end in time.
MIN_TIMEOUT_TO_DELAY: Final = 1.0
HOLDER_KNOWN_FOR: Final = 1.0  # seconds after a response in which the holder named there is still shown
RELEASED: Final = ClaimAnswer(ClaimStatus.LOST, reason="it was released")
STOPPING: Final = ClaimAnswer(ClaimStatus.STOPPING)

type ClaimDone = Callable[[ClaimAnswer], None]


@dataclass(slots=True)
class _Claimed:
    """One caller's claim. All times are this node's."""

    claim: WriteLockClaim
    # Whether the caller is working, despite not renewing the lock. The function must not block.
    is_busy: Callable[[], bool]
    # When the claim was made or granted, or inf while the claim is withheld. Answers to earlier requests say nothing
    # about this claim.
    since: float
    # These wait for an answer. There are none while the caller holds the lock and no renewal is under way.
    waiting: list[ClaimDone] = field(default_factory=list)
    # When the caller stops waiting for another holder, and how long the caller waits for anything else.
    locked_at: float = inf
    leader_timeout: float = 0.0
    # When the claim ends: the caller's timeout passes, or the caller has not renewed its lock.
    deadline: float = inf
    # The entry to apply before the caller has the lock, or 0 if the leader has not granted the claim.
    index: int = 0
    usable_by: float = inf  # when that entry must have been applied
    # When the last request was sent that the leader answered with this claim as the holder.
    confirmed_at: float = -inf
    # The description of another holder, if the leader has named one.
    blocker: str = ""
    is_lost: bool = False
    is_fresh: bool = False  # see ClaimAnswer


def _is_queued(claim: WriteLockClaim) -> bool:
    """Return whether the claim's caller waits for the write lock."""
    return not claim.granted_at


class Claims:
    """The claims of this node's callers. The leader may be this node itself."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self.open: dict[bytes, _Claimed] = {}  # by key, in the order in which they were made
        # Since they were last sent to the leader: whether there is an urgent change, and a claim that can be sent late.
        self.has_changed = self.has_delayed = False
        # The holder of the write lock that a response last named, and when that was.
        self._holder, self._holder_named_at = "", -inf
        # The answer to new claims, and whether renewals get that answer too. Changes: stop().
        self._refusal: ClaimAnswer | None = None
        self._refuses_holders = False
        # The entry of the last grant that this node released in this term, or 0, and the time of the release.
        self._behind_index = 0
        self._withdrew_at = -inf
        self._paused_until = -inf  # _follow_apply() resets this once the time has passed

    @property
    def is_waiting(self) -> bool:
        """Whether a caller waits for entries to be applied."""
        return any((each.index or each.since == inf) and each.waiting for each in self.open.values())

    @property
    def has_work(self) -> bool:
        """Whether take_ready() may do something before `next_deadline`. False while callers only hold locks."""
        return bool(self.open) and any(each.waiting or each.is_lost for each in self.open.values())

    def known_holder(self, now: float) -> str:
        """Describe the holder of the write lock, if the leader has named one recently."""
        return self._holder if now < self._holder_named_at + HOLDER_KNOWN_FOR else ""

    # From callers

    def claim(self, claim: WriteLockClaim, done: ClaimDone, is_busy: Callable[[], bool], now: float) -> Callbacks:
        """Ask for the lock or, if the claim has been granted, renew the lock."""
        if self._refusal is not None and (self._refuses_holders or not claim.granted_at):
            return [(done, self._refusal)]
        claimed = self.open.get(claim.key)
        if claimed is None:
            if self._can_delay(claim):
                self.has_delayed = True
            else:
                self.has_changed = True
            claimed = self.open[claim.key] = _Claimed(claim, is_busy, now)
        claimed.waiting.append(done)
        claimed.is_busy, claimed.leader_timeout = is_busy, claim.leader_timeout
        claimed.locked_at, claimed.deadline = now + claim.timeout, now + claim.leader_timeout
        return []

    def _can_delay(self, claim: WriteLockClaim) -> bool:
        """Return whether the request for a new claim can wait, because the claim is behind another one of this node.

        A leader never delays one, because its requests to itself cost nothing.
        """
        if self._raft.role is Role.LEADER or min(claim.timeout, claim.leader_timeout) < MIN_TIMEOUT_TO_DELAY:
            return False
        return _is_queued(claim) and any(_is_queued(each.claim) for each in self.open.values())

    def release(self, key: bytes, answer: ClaimAnswer = RELEASED) -> Callbacks:
        """End a claim. Callers who still wait for it get `answer`."""
        claimed = self.open.pop(key, None)
        if claimed is None:
            return []
        self.has_changed = True
        return [(done, answer) for done in claimed.waiting]

    def applied(self, keys: Iterable[bytes]) -> None:
        """Forget the claims whose entries have been applied.

        The leader ended their locks when appending those entries.
        """
        for key in keys:
            claimed = self.open.get(key)
            if claimed is not None and not claimed.waiting:
                del self.open[key]

    def leadership_changed(self, now: float) -> None:
        """Discard the previous leader's grants that no caller has heard of.

        The waiting claims' timeouts for other holders start again.
        """
        self._behind_index = 0  # the new leader may replace that entry
        for claimed in self.open.values():
            claimed.index, claimed.blocker = 0, ""
            # Otherwise an election would use up the time that the claim waits for other holders.
            if not claimed.claim.granted_at:
                claimed.locked_at = now + claimed.claim.timeout

    # Between nodes

    def to_send(self, now: float) -> list[WriteLockClaim]:
        """Return the claims for a request to the leader."""
        self.has_changed = self.has_delayed = False
        is_behind = self._is_behind(now)
        for claimed in self.open.values():
            if not claimed.claim.granted_at:
                claimed.since = inf if is_behind else min(claimed.since, now)
        return [
            replace(each.claim, waited=now - each.since) if _is_queued(each.claim) else each.claim
            for each in self.open.values()
            if each.since < inf
        ]

    def _is_behind(self, now: float) -> bool:
        """Return whether this node is so far behind in applying entries that it could probably not use a lock."""
        return now < self._paused_until or not self._has_applied(self._behind_index)

    def _has_applied(self, index: int) -> bool:
        raft = self._raft
        return index <= raft.commit_index and changes_no_rows(raft.log, raft.last_applied, index)

    def _withdraw(self, index: int, now: float) -> None:
        """Withdraw all claims that no caller holds. The callers keep waiting."""
        if now < self._withdrew_at + SLOW_FOR:
            self._paused_until = now + SLOW_PAUSE
        self._behind_index, self._withdrew_at, self.has_changed = index, now, True
        for claimed in self.open.values():
            if not claimed.claim.granted_at:
                claimed.index, claimed.blocker, claimed.since = 0, "", inf

    def receive(self, response: CoordinatorResponse, now: float) -> None:
        if response.holder:
            self._holder, self._holder_named_at = response.holder, now
        for key, claimed in self.open.items():
            if response.sent_at < claimed.since and not claimed.claim.granted_at:
                continue  # the response may name a grant that has been released
            index = response.granted.get(key, 0)
            # A delayed request can make the leader grant a lapsed lock again, after writes that the lock's holder
            # missed.
            if index and claimed.claim.granted_at in (0, index):
                if not claimed.index and not claimed.claim.granted_at:
                    claimed.deadline = max(claimed.locked_at, now + claimed.leader_timeout)
                    claimed.usable_by = now + USABLE_WITHIN
                claimed.index, claimed.blocker, claimed.is_fresh = index, "", response.is_fresh
                claimed.confirmed_at = max(claimed.confirmed_at, response.sent_at)
            elif response.sent_at < claimed.since:
                continue
            elif claimed.claim.granted_at:
                claimed.is_lost, claimed.blocker = True, "" if index else response.holder
            elif response.holder:
                claimed.index, claimed.blocker, claimed.deadline = 0, response.holder, now + claimed.leader_timeout

    # Completion

    def take_ready(self, now: float) -> Callbacks:
        """Answer the callers whose wait is over, and end the locks that nobody renews."""
        ready: Callbacks = []
        for key, claimed in list(self.open.items()):
            if not claimed.waiting:
                if claimed.deadline <= now and claimed.is_busy():
                    claimed.deadline = now + LEASE
                if claimed.deadline <= now or claimed.is_lost:
                    self.release(key)
            elif (answer := self._answer_for(claimed, now)) is not None:
                ready += [(done, answer) for done in claimed.waiting]
                claimed.waiting, claimed.deadline = [], now + LEASE
                if answer.status is not ClaimStatus.HELD:
                    self.release(key)
                elif not claimed.claim.granted_at:
                    claimed.claim, claimed.since = replace(claimed.claim, granted_at=answer.index), now
        self._follow_apply(now)
        return ready

    def _follow_apply(self, now: float) -> None:
        """Release a grant that this node could not use in time, or ask again once the node has caught up."""
        if self._paused_until <= now:
            self._paused_until = -inf
        for claimed in self.open.values():
            if claimed.index and not claimed.claim.granted_at and claimed.usable_by <= now:
                self._withdraw(claimed.index, now)
            elif claimed.since == inf and not self._is_behind(now):
                self.has_changed = True

    def _answer_for(self, claimed: _Claimed, now: float) -> ClaimAnswer | None:
        raft, granted_at = self._raft, claimed.claim.granted_at
        if claimed.is_lost:
            return ClaimAnswer(ClaimStatus.LOST, reason=claimed.blocker)
        is_visible = claimed.index and self._has_applied(claimed.index)
        if (granted_at or is_visible) and now < claimed.confirmed_at + CONFIRMED_FOR:
            return ClaimAnswer(ClaimStatus.HELD, granted_at or claimed.index, is_fresh=claimed.is_fresh)
        if claimed.blocker and claimed.locked_at <= now:
            return ClaimAnswer(ClaimStatus.LOCKED, reason=claimed.blocker)
        if claimed.deadline > now:
            return None
        index = claimed.index or self._behind_index
        is_behind = (index > raft.last_applied or claimed.since == inf) and not granted_at
        reason = f"this host has not applied entry {index} in time" if is_behind else "no leader has answered"
        return ClaimAnswer(ClaimStatus.UNAVAILABLE, reason=f"{reason} after {claimed.leader_timeout:g} s")

    @property
    def next_deadline(self) -> float:
        """Return the time at which take_ready() may next have a wait or a lock to end, or inf."""
        deadline = inf
        for each in self.open.values():
            deadline = min(deadline, each.deadline, each.locked_at if each.blocker and each.waiting else inf)
            if each.index and not each.claim.granted_at:
                deadline = min(deadline, each.usable_by)
            elif each.since == inf and self._paused_until > -inf:
                deadline = min(deadline, self._paused_until)
        return deadline

    def stop(self, refusal: ClaimAnswer = STOPPING, *, holders_too: bool = True) -> Callbacks:
        """Answer `refusal` from now on, because the node is shutting down or has stopped serving."""
        self._refusal, self._refuses_holders = refusal, holders_too
        ended: Callbacks = []
        for key, claimed in list(self.open.items()):
            if holders_too or not claimed.claim.granted_at:
                ended += self.release(key, refusal)
        return ended
