"""A node's claims to the cluster's write lock, on behalf of its callers. The leader's side is in write_lock_queue.py.

The node reports all its claims to the leader, which answers with the holder. Both messages state facts instead of
changes, so lost messages and leader changes need no special handling.

A caller has the lock once it is granted *and* this node has applied the rows that were in the leader's log at that
time. The caller then renews it. A renewal also resumes a lock that has lapsed, if nobody else has used the lock since.
A node that cannot apply those rows in time gives the lock back, and reports no claims until it has caught up.
Claims to row locks (row_locks.py) take the same way, but are answered only when they are granted, and never renewed.

Monitor: held, in every method. Methods return the calls to run outside the monitor instead of making them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from math import inf
from typing import Final

from msgspec.structs import replace

from raftlog.consensus.leases import has_lease
from raftlog.consensus.raft import Raft
from raftlog.consensus.reads import counted_incarnation, proves_leadership
from raftlog.consensus.state import Role
from raftlog.runtime.deferred import DeferredCalls
from raftlog.runtime.ports import Claim, ClaimAnswer, ClaimsReport, ClaimStatus, Outcome, WriteLockHolder
from raftlog.runtime.row_locks import RowClaim
from raftlog.runtime.visibility import changes_no_rows
from raftlog.runtime.write_lock_queue import LEASE, Queued, WriteLockQueue

REPORT_INTERVAL: Final = 0.25  # seconds
CONFIRMED_FOR: Final = LEASE / 2  # seconds for which the leader's answer is enough for a renewal
USABLE_WITHIN: Final = 1.0  # seconds after a grant in which this node must apply the log, while all other writers wait
# A node that gives the lock back twice within SLOW_FOR seconds then does not ask for SLOW_PAUSE seconds.
SLOW_FOR: Final = 10.0
SLOW_PAUSE: Final = 3.0
RELEASED: Final = ClaimAnswer(ClaimStatus.LOST, reason="it was released")
STOPPING: Final = ClaimAnswer(ClaimStatus.STOPPING)

ClaimDone = Callable[[ClaimAnswer], None]


@dataclass(slots=True)
class _Claimed:
    """One caller's claim. All times are this node's."""

    claim: Claim
    # Whether the caller is working, although it does not renew its lock. It must not block.
    is_busy: Callable[[], bool]
    # When the claim was made or granted, or inf while it is withheld. Answers to earlier reports say nothing about it.
    since: float
    # These wait for an answer. There are none while the caller holds the lock and no renewal is under way.
    waiting: list[ClaimDone] = field(default_factory=list)
    # When the caller stops waiting for another holder, and how long it waits for anything else.
    locked_at: float = inf
    patience: float = 0.0
    # When the claim ends: the caller's patience runs out, or it has not renewed its lock.
    deadline: float = inf
    # The entry to apply before the caller has the lock, or 0 if the leader has not granted it.
    index: int = 0
    usable_by: float = inf  # when that entry must have been applied
    # When the last report was sent that the leader answered with this claim as the holder.
    confirmed_at: float = -inf
    # The description of another holder, if the leader has named one.
    blocker: str = ""
    is_lost: bool = False
    is_fresh: bool = False  # see ClaimAnswer


class WriteLocks:
    """The claims of this node's callers. The leader may be this node itself."""

    def __init__(self, raft: Raft, queue: WriteLockQueue) -> None:
        self._raft = raft
        self._queue = queue
        self.claims: dict[bytes, _Claimed] = {}  # by key, in the order in which they were made
        # When the next report is due. It is -inf after a change.
        self.report_at = inf
        # On the leader: each node's last report, and the nodes that are owed an answer.
        self._reports: dict[str, ClaimsReport] = {}
        self._to_answer: set[str] = set()
        # The answer to new claims, and whether renewals get it too. Changes: stop().
        self._refusal: ClaimAnswer | None = None
        self._refuses_holders = False
        # The entry of the last grant that this node gave back in this term, or 0, and when it did so.
        self._behind_index = 0
        self._gave_back_at = -inf
        self._paused_until = -inf  # _follow_apply() resets it once it has passed

    @property
    def is_idle(self) -> bool:
        return not self.claims and self.report_at == inf and not self._to_answer and self._queue.is_idle

    @property
    def is_waiting(self) -> bool:
        """Whether a caller waits for entries to be applied."""
        return any((each.index or each.since == inf) and each.waiting for each in self.claims.values())

    # From callers

    def claim(self, claim: Claim, done: ClaimDone, is_busy: Callable[[], bool], now: float) -> DeferredCalls:
        """Ask for the lock or, if the claim has been granted, renew it."""
        if self._refusal is not None and (self._refuses_holders or not claim.granted_at):
            return [(done, self._refusal)]
        claimed = self.claims.get(claim.key)
        if claimed is None:
            claimed = self.claims[claim.key] = _Claimed(claim, is_busy, now)
            self.report_at = -inf
        claimed.waiting.append(done)
        claimed.is_busy, claimed.patience = is_busy, claim.patience
        claimed.locked_at, claimed.deadline = now + claim.timeout, now + claim.patience
        return []

    def release(self, key: bytes, answer: ClaimAnswer = RELEASED) -> DeferredCalls:
        """End a claim. Those who still wait for it get `answer`."""
        claimed = self.claims.pop(key, None)
        if claimed is None:
            return []
        self.report_at = -inf
        return [(done, answer) for done in claimed.waiting]

    def applied(self, outcomes: Iterable[Outcome]) -> None:
        """Forget the claims whose entries have been applied. The leader ended their locks when it appended those."""
        for outcome in outcomes:
            claimed = self.claims.get(outcome.key)
            if claimed is not None and not claimed.waiting:
                del self.claims[outcome.key]

    def leadership_changed(self, now: float) -> None:
        """Report to the new leader, even without a claim. A grant that no caller has heard of is void."""
        self._reports.clear()
        self._to_answer.clear()
        self.report_at, self._behind_index = -inf, 0  # the new leader may replace that entry
        for claimed in self.claims.values():
            claimed.index, claimed.blocker = 0, ""
            if not claimed.claim.granted_at:  # or an election would use up the time that it waits for other holders
                claimed.locked_at = now + claimed.claim.timeout

    # Between nodes

    def take_report(self, peer: str, now: float) -> list[ClaimsReport]:
        """Return the report to send to `peer` now, if one is due."""
        raft = self._raft
        if self.report_at > now or peer != raft.leader_id:
            return []
        self.report_at = now + REPORT_INTERVAL if self.claims else inf
        is_behind = self._is_behind(now)
        for claimed in self.claims.values():
            if not claimed.claim.granted_at:
                claimed.since = inf if is_behind else min(claimed.since, now)
        claims = [each.claim for each in self.claims.values() if each.since < inf]
        return [ClaimsReport(raft.current_term, raft.node_id, peer, claims, now, counted_incarnation(raft))]

    def _is_behind(self, now: float) -> bool:
        """Whether this node could probably not use a lock."""
        return now < self._paused_until or not self._has_applied(self._behind_index)

    def _has_applied(self, index: int) -> bool:
        raft = self._raft
        return index <= raft.commit_index and changes_no_rows(raft.log, raft.last_applied, index)

    def _give_back(self, index: int, now: float) -> None:
        """Withdraw all claims that no caller holds. The callers go on waiting."""
        if now < self._gave_back_at + SLOW_FOR:
            self._paused_until = now + SLOW_PAUSE
        self._behind_index, self._gave_back_at, self.report_at = index, now, -inf
        for claimed in self.claims.values():
            if not claimed.claim.granted_at:
                claimed.index, claimed.blocker, claimed.since = 0, "", inf

    def receive_report(self, report: ClaimsReport, now: float) -> None:
        if self._raft.role is not Role.LEADER or report.term != self._raft.current_term:
            return
        self._queue.report(report.sender, report.claims, self._is_intact, now)
        self._reports[report.sender], rows = report, self._queue.rows
        if any(not each.rows or (not each.granted_at and rows.granted_at(each.key)) for each in report.claims):
            self._to_answer.add(report.sender)

    def _is_intact(self, claim: Claim) -> bool:
        """A schema lock has entries of its own, and each of those is rejected if others have written before it."""
        log = self._raft.log
        return claim.is_schema_lock or changes_no_rows(log, claim.granted_at, log.last_index)

    def report_to_itself(self, now: float) -> None:
        for report in self.take_report(self._raft.node_id, now):
            self.receive_report(report, now)

    def grant(self, now: float) -> list[WriteLockHolder]:
        """On the leader: grant the lock if it is free, and return the answers that other nodes are owed."""
        raft = self._raft
        last_index = raft.log.last_index
        grants: list[Queued | RowClaim | None] = [self._queue.grant(last_index, now)]
        grants += self._queue.rows.grant(last_index, now)
        for granted in filter(None, grants):
            self._to_answer.add(granted.node_id)
            raft.expect_commit(granted.node_id, granted.index)  # the holder begins once its host has applied that
        key, index, description = b"", 0, ""
        if self._to_answer and (holder := self._queue.holder) is not None:
            key, index, description = holder.claim.key, holder.index, holder.describe(now)
        answers = [
            WriteLockHolder(
                raft.current_term,
                raft.node_id,
                node_id,
                key,
                index,
                description,
                report.sent_at,
                self._leads(report, now),
                {claim.key: self._queue.rows.granted_at(claim.key) for claim in report.claims if claim.rows},
            )
            for node_id, report in self._reports.items()
            if node_id in self._to_answer
        ]
        self._to_answer.clear()
        for answer in answers:
            if answer.recipient == raft.node_id:
                self.receive_holder(answer, now)
        return [answer for answer in answers if answer.recipient != raft.node_id]

    def _leads(self, report: ClaimsReport, now: float) -> bool:
        """Whether no other leader can have committed anything before the report was sent."""
        return has_lease(self._raft, now) or proves_leadership(self._raft, report, report.incarnation)

    def receive_holder(self, holder: WriteLockHolder, now: float) -> None:
        if holder.term != self._raft.current_term:
            return
        for key, claimed in self.claims.items():
            if holder.sent_at < claimed.since and not claimed.claim.granted_at:
                continue  # it may name a grant that has been given back
            index = holder.index if key == holder.key else holder.rows.get(key, 0)
            # A delayed report can make the leader grant a lapsed lock again, after writes that its holder has not seen.
            if index and claimed.claim.granted_at in (0, index):
                if not claimed.index and not claimed.claim.granted_at:
                    claimed.deadline = max(claimed.locked_at, now + claimed.patience)
                    claimed.usable_by = now + USABLE_WITHIN
                claimed.index, claimed.blocker, claimed.is_fresh = index, "", holder.is_fresh
                claimed.confirmed_at = max(claimed.confirmed_at, holder.sent_at)
            elif holder.sent_at < claimed.since or claimed.claim.rows:
                continue
            elif claimed.claim.granted_at:
                claimed.is_lost, claimed.blocker = True, "" if index else holder.description
            elif holder.key:
                claimed.index, claimed.blocker, claimed.deadline = 0, holder.description, now + claimed.patience

    # Completion

    def take_ready(self, now: float) -> DeferredCalls:
        """Answer the callers whose wait is over, and end the locks that nobody renews."""
        ready: DeferredCalls = []
        for key, claimed in list(self.claims.items()):
            if not claimed.waiting:
                if claimed.deadline <= now and not claimed.claim.rows and claimed.is_busy():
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
        """Give back a grant that this node could not use in time, or ask again once it has caught up."""
        if self._paused_until <= now:
            self._paused_until = -inf
        for claimed in self.claims.values():
            if claimed.index and not claimed.claim.granted_at and claimed.usable_by <= now:
                self._give_back(claimed.index, now)
            elif claimed.since == inf and not self._is_behind(now):
                self.report_at = -inf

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
        return ClaimAnswer(ClaimStatus.UNAVAILABLE, reason=f"{reason} after {claimed.patience:g} s")

    @property
    def next_deadline(self) -> float:
        """When a report or take_ready() is due. A report after a change is sent without a timer."""
        deadline = self.report_at if self._raft.leader_id and self.report_at > -inf else inf
        for each in self.claims.values():
            deadline = min(deadline, each.deadline, each.locked_at if each.blocker and each.waiting else inf)
            if each.index and not each.claim.granted_at:
                deadline = min(deadline, each.usable_by)
            elif each.since == inf and self._paused_until > -inf:
                deadline = min(deadline, self._paused_until)
        return deadline

    def stop(self, refusal: ClaimAnswer = STOPPING, *, holders_too: bool = True) -> DeferredCalls:
        """Answer `refusal` from now on, because the node is shutting down or has stopped serving."""
        self._refusal, self._refuses_holders = refusal, holders_too
        ended: DeferredCalls = []
        for key, claimed in list(self.claims.items()):
            if holders_too or not claimed.claim.granted_at:
                ended += self.release(key, refusal)
        return ended
