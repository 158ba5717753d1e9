"""A node's side of the lock table, on behalf of the lock owners in its host's processes (rule: lock table).

The node sends the leader only what changes, in numbered reports, and gets numbered answers. After a gap in either, a
lost connection or a new leader, it begins a new epoch by reclaiming all that its owners hold.

A grant counts once the leader is known to have led when it gave it, and the entry that it names is committed. Until
then, a new leader could have reason to give the lock to somebody else.

Monitor: held, in every method. Methods return the calls to run outside the monitor instead of making them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from math import inf
from typing import Final

from raftlog.consensus.leases import CLOCK_DRIFT
from raftlog.consensus.raft import Raft
from raftlog.consensus.reads import counted_incarnation
from raftlog.runtime.deferred import DeferredCalls
from raftlog.runtime.lock_leader import RETRY_INTERVAL, LockLeader
from raftlog.runtime.lock_messages import (
    POLL_INTERVAL,
    TRUSTED_FOR,
    VALID_FOR,
    Acquire,
    Grant,
    Holder,
    LockGrants,
    LockReply,
    LockReport,
    LockRequest,
    Operation,
    Reclaim,
    Release,
)
from raftlog.runtime.lock_modes import Lock, Locking, LockStatus
from raftlog.runtime.visibility import changes_no_rows

REPORT_INTERVAL: Final = 0.25  # seconds
MIN_VALID: Final = 0.2  # seconds of its lease that must be left when a process is told that it has its locks

LockDone = Callable[[LockReply], None]


@dataclass(slots=True, eq=False)
class _Owner:
    id: bytes
    holder: Holder = field(default_factory=Holder)
    number: int = 0
    held: set[Lock] = field(default_factory=set)
    client: object = None
    # Its last request; the last grant for it that counts; and a later one, with the number of its answer.
    request: Acquire | None = None
    grant: Grant | None = None
    unsettled: tuple[Grant, int] | None = None
    # The caller that waits, what it asked, when it stops waiting for other owners, and when it is answered anyway.
    done: LockDone | None = None
    asked: LockRequest | None = None
    waits_until: float = inf
    deadline: float = inf
    # If its process has reclaimed its locks: the first report that says so, and their lease until that is confirmed.
    claimed_in: int = 0
    valid_until: float = -inf
    term: int = 0
    trusted_until: float = -inf  # its process may rely on the locks until then
    is_gone: bool = False  # whether its process has disconnected
    is_reclaimed: bool = False  # since its last entry. The current leader may then never see the next one

    @property
    def is_asking(self) -> bool:
        """Whether the leader has more to say about its request."""
        if self.request is None:
            return False
        return self.grant is None or (self.request.queues and self.grant.status is LockStatus.BUSY)


class NodeLocks:
    """The lock owners of this node. The leader may be this node itself. `ending` returns those with a proposal."""

    def __init__(
        self, raft: Raft, leader: LockLeader, ending: Callable[[], Container[bytes]], run: int, now: float
    ) -> None:
        self._raft = raft
        self._leader = leader
        self._ending = ending
        self._run = run
        # Processes may rely on the word of this node's previous run until then.
        self._complete_at = now + TRUSTED_FOR if raft.current_term else -inf
        self.owners: dict[bytes, _Owner] = {}
        # The owners whose caller may be answered without another grant.
        self._active: dict[_Owner, None] = {}
        # Callers whose release the leader has not acknowledged: the number of the report, a deadline, the caller.
        self._releases: deque[tuple[int, float, LockDone]] = deque()
        self._operations: list[Operation] = []  # for the next report
        self.report_at = inf  # when that is due, or -inf if at once
        self._epoch = 0  # 0: the next report begins one
        self._reported = self._acknowledged = 0  # the numbers of the last report, and of the last that was answered
        self._answers = self._confirmed_answers = 0  # of this epoch
        # The answers that wait for a LeadershipCheck, with their time of arrival.
        self._unconfirmed: deque[tuple[float, LockGrants]] = deque()
        # The last report whose answer is confirmed, and when it was sent.
        self._confirmed_report, self._confirmed_at = 0, -inf
        self._confirmed_term, self._kept_until = 0, -inf  # the leader that gave that answer keeps the locks until then
        self._expires_at = inf  # no caller's deadline is earlier
        self._refusal: LockReply | None = None  # for new owners. Changes: stop()
        self._refuses_holders = False

    def has_work(self, now: float) -> bool:
        leader = self._leader
        is_due = min(self.report_at, self._expires_at, leader.deadline) <= now
        return bool(is_due or self._active or self._unconfirmed or self._releases or leader.has_work)

    @property
    def is_waiting(self) -> bool:
        """Whether a caller may be waiting for entries to be applied."""
        return bool(self._active)

    @property
    def has_transactions(self) -> bool:
        return any(lock.table for owner in self.owners.values() for lock in owner.held)

    @property
    def next_deadline(self) -> float:
        """When move() or a report is due. A report after a change is sent without a timer."""
        report_at = self.report_at if self._raft.leader_id and self.report_at > -inf else inf
        return min(report_at, self._expires_at, self._leader.deadline)

    # From processes

    def request(self, request: LockRequest, done: LockDone, client: object, now: float) -> DeferredCalls:
        operation, owner, calls = request.operation, self.owners.get(request.owner), []
        if self._refusal is not None and (self._refuses_holders or not (owner or isinstance(operation, Release))):
            return [(done, self._refusal)]
        if owner is None:
            if request.has_locks and request.reclaim is None:
                return [(done, LockReply(LockStatus.UNKNOWN))]
            owner = self.owners[request.owner] = _Owner(request.owner)
            if request.reclaim is not None:
                owner.held, owner.claimed_in = set(request.reclaim.locks), self._reported + 1
                owner.valid_until = now + request.reclaim.valid_for if now < self._complete_at else -inf
                owner.term = request.reclaim.term
        calls += self._reply(owner, LockStatus.PENDING, now)  # to an earlier call, which nobody waits for
        owner.client, owner.is_gone = client, False
        if (claim := request.reclaim) is not None:
            owner.held.intersection_update(claim.locks)
            owner.holder, owner.number = claim.holder, claim.number
            self._set_request(owner, None)
            self._send(self._reclaim(owner, self._ending(), now))
        if isinstance(operation, Release):
            self._release(owner, operation)
            self._releases.append((self._reported + 1, now + POLL_INTERVAL, done))
            self._expires_at = min(self._expires_at, now + POLL_INTERVAL)
            return calls
        if operation is not None and (owner.request is None or owner.request.number != operation.number):
            self._set_request(owner, operation)
            owner.holder, owner.number = operation.holder, operation.number
            self._send(operation)
        if request.detect is not None and owner.is_asking:
            self._send(request.detect)
        owner.done, owner.asked, owner.deadline = done, request, now + POLL_INTERVAL
        owner.waits_until = inf if request.timeout is None else now + request.timeout
        self._expires_at = min(self._expires_at, owner.deadline, owner.waits_until)
        if operation is None or owner.grant is not None:
            self._active[owner] = None
        return calls

    def _set_request(self, owner: _Owner, request: Acquire | None) -> None:
        owner.request, owner.grant, owner.unsettled = request, None, None

    def _send(self, operation: Operation) -> None:
        self.report_at = -inf
        if self._epoch:
            self._operations.append(operation)

    def _release(self, owner: _Owner, release: Release) -> None:
        owner.held.difference_update(list(owner.held) if release.locks is None else release.locks)
        if release.cancels:
            self._set_request(owner, None)
        self._send(release)
        self._forget_if_idle(owner)

    def _forget_if_idle(self, owner: _Owner) -> None:
        if not (owner.held or owner.is_asking or owner.done):
            self.owners.pop(owner.id, None)
            self._active.pop(owner, None)

    def client_gone(self, client: object, now: float) -> None:
        for owner in [each for each in self.owners.values() if each.client is client]:
            self._abandon(owner, now)

    def _abandon(self, owner: _Owner, now: float) -> None:
        """End an owner's locks. Advisory locks stay for as long as its process may rely on them, if it lives."""
        owner.done, owner.is_gone = None, True
        if now >= owner.trusted_until or all(lock.table for lock in owner.held):
            self._release(owner, Release(owner.id, None, cancels=True))
        else:
            self._expires_at = min(self._expires_at, owner.trusted_until)

    def entry_applied(self, locking: Locking) -> None:
        """Forget the locks that the leader ended when it appended this entry."""
        owner = self.owners.get(locking.owner)
        if owner is not None and owner.number <= locking.number:
            ended = owner.held.difference(locking.keeps)
            if owner.is_reclaimed:
                self._send(Release(owner.id, list(ended), cancels=True))
            owner.held, owner.is_reclaimed = owner.held - ended, False
            self._set_request(owner, None)
            self._forget_if_idle(owner)

    # To and from the leader

    def start_over(self) -> None:
        """Begin a new epoch, even without an owner, because a new leader waits for every node."""
        self._epoch, self._answers, self._confirmed_answers, self.report_at = 0, 0, 0, -inf
        self._operations = []
        self._unconfirmed.clear()
        for owner in self.owners.values():
            owner.unsettled = None

    def _valid_until(self, owner: _Owner) -> float:
        return self._confirmed_at + VALID_FOR if self._confirmed_report >= owner.claimed_in else owner.valid_until

    def _reclaim(self, owner: _Owner, ending: Container[bytes], now: float) -> Reclaim:
        if self._confirmed_report < owner.claimed_in:
            until, term = owner.valid_until, owner.term
        elif now < self._valid_until(owner):  # every leader waits this long
            until, term = self._kept_until, self._raft.current_term
        else:
            until, term = self._kept_until, self._confirmed_term
        owner.is_reclaimed, valid_for = True, max(until - now, 0.0)
        return Reclaim(owner.id, owner.number, list(owner.held), owner.holder, valid_for, term, owner.id in ending)

    def take_report(self, peer: str, now: float) -> list[LockReport]:
        """Return the report to send to `peer` now, if one is due."""
        raft = self._raft
        if self.report_at > now or peer != raft.leader_id:
            return []
        is_idle = not (self.owners or self._operations) and self._epoch and self._acknowledged == self._reported
        if is_idle and self._complete_at == -inf:
            self.report_at = inf
            return []
        self._reported += 1
        if not self._epoch:
            self._epoch, owners, ending = self._reported, self.owners.values(), self._ending()
            self._operations = [self._reclaim(owner, ending, now) for owner in owners]
            self._operations += [owner.request for owner in owners if owner.request and owner.is_asking]
        if now >= self._complete_at:
            self._complete_at = -inf
        operations, self._operations, self.report_at = self._operations, [], now + REPORT_INTERVAL
        header = raft.current_term, raft.node_id, peer, self._run, self._epoch, self._reported
        return [LockReport(*header, operations, now, counted_incarnation(raft), self._complete_at == -inf)]

    def report_to_itself(self, now: float) -> None:
        for report in self.take_report(self._raft.node_id, now):
            self._leader.receive(report, now)

    def receive(self, answer: LockGrants, now: float) -> DeferredCalls:
        if (answer.term, answer.run, answer.epoch) != (self._raft.current_term, self._run, self._epoch):
            return []
        if answer.number != self._answers + 1:
            if not 0 < answer.number <= self._answers:
                self.start_over()
            return []
        self._answers, self._acknowledged, calls = answer.number, answer.reported, []
        for grant in answer.grants:
            if (owner := self.owners.get(grant.owner)) is not None:
                calls += self._note_grant(owner, grant)
        if answer.is_confirmed:
            self._unconfirmed.clear()
            self._confirm(answer)
        elif answer.grants or self._renews(answer):
            self._unconfirmed.append((now, answer))
        return calls

    def _renews(self, answer: LockGrants) -> bool:
        """Whether an answer without grants is worth a round of heartbeats. One that acknowledges a release is not."""
        is_due = answer.sent_at >= self._confirmed_at + REPORT_INTERVAL / 2
        return any(is_due or owner.claimed_in > self._confirmed_report for owner in self.owners.values())

    def _note_grant(self, owner: _Owner, grant: Grant) -> DeferredCalls:
        if grant.status is LockStatus.LOST:
            done, owner.done = owner.done, None
            self._release(owner, Release(owner.id, None, cancels=True))
            return [(done, LockReply(LockStatus.LOST, reason=grant.reason))] if done is not None else []
        if owner.request is not None and grant.number == owner.request.number:
            owner.unsettled, self._active[owner] = (grant, self._answers), None
        return []

    def _confirm(self, answer: LockGrants) -> None:
        self._confirmed_answers = answer.number
        self._confirmed_report, self._confirmed_at = answer.reported, answer.sent_at
        self._confirmed_term, self._kept_until = answer.term, answer.sent_at + answer.lease * (1 - CLOCK_DRIFT)

    # Completion

    def move(self, now: float) -> tuple[list[LockGrants], DeferredCalls]:
        """Do all that is due. Returns the leader's answers to other nodes, and the calls for this node's callers."""
        leader, node_id = self._leader, self._raft.node_id
        calls = self._expire(now) if self._expires_at <= now else []
        self.report_to_itself(now)
        if leader.deadline <= now:
            leader.expire(now)
        answers = leader.take_answers(now) if leader.has_work else []
        for answer in answers:
            if answer.recipient == node_id:
                calls += self.receive(answer, now)
        if self._unconfirmed:
            self._check_leadership(now)
        while self._releases and (self._releases[0][0] <= self._acknowledged or self._releases[0][1] <= now):
            calls.append((self._releases.popleft()[2], LockReply(LockStatus.GRANTED)))
        for owner in list(self._active):
            calls += self._complete(owner, now)
        if self.report_at == -inf and self._raft.leader_id == node_id:
            leader.check.has_asked = True  # which makes ConsensusState.settle() call this again
        return [answer for answer in answers if answer.recipient != node_id], calls

    def _check_leadership(self, now: float) -> None:
        """Confirm answers by a read that began after they arrived, or by the commit of their entry."""
        check, unconfirmed = self._leader.check, self._unconfirmed
        while unconfirmed and (
            unconfirmed[0][0] <= check.led_at or 0 < unconfirmed[0][1].confirmed_by <= self._raft.commit_index
        ):
            self._confirm(unconfirmed.popleft()[1])
        if not all(answer.confirmed_by for _, answer in unconfirmed):
            check.ask(now)
            self._expires_at = min(self._expires_at, now + RETRY_INTERVAL)

    def _complete(self, owner: _Owner, now: float) -> DeferredCalls:
        raft = self._raft
        if owner.unsettled is not None and owner.request is not None:
            settled, number = owner.unsettled
            if number > self._confirmed_answers or settled.index > raft.commit_index:
                return []
            owner.grant, owner.unsettled = settled, None
            owner.held.update(settled.held(owner.request.locks))
        status = self._status_for(owner, owner.asked, now) if owner.done and owner.asked else None
        if status is None:
            if owner.done is None or (owner.is_asking and owner.asked and owner.asked.operation):
                del self._active[owner]
            return []
        del self._active[owner]
        calls = self._reply(owner, status, now)
        self._forget_if_idle(owner)
        return calls

    def _status_for(self, owner: _Owner, asked: LockRequest, now: float) -> LockStatus | None:
        """Return the answer to the owner's caller, or None if it keeps waiting."""
        grant, has_waited = owner.grant, owner.waits_until <= now
        if asked.operation is None:
            if self._valid_until(owner) >= now + MIN_VALID and self._confirmed_report >= owner.claimed_in:
                return LockStatus.GRANTED
            return LockStatus.PENDING if has_waited else None
        if grant is None:
            return None
        if grant.status is LockStatus.DEADLOCK or (asked.timeout is None and grant.status is not LockStatus.GRANTED):
            return grant.status
        if grant.status is not LockStatus.BUSY and self._has_rows_of(grant.index):
            return LockStatus.GRANTED
        return LockStatus.BUSY if has_waited else None

    def _has_rows_of(self, index: int) -> bool:
        raft = self._raft
        return not raft.lacks_database and changes_no_rows(raft.log, raft.last_applied, index)

    def _reply(self, owner: _Owner, status: LockStatus, now: float) -> DeferredCalls:
        done, owner.done = owner.done, None
        if done is None:
            return []
        valid_for = max(self._valid_until(owner) - now, 0.0) if self._confirmed_report >= owner.claimed_in else 0.0
        owner.trusted_until = max(owner.trusted_until, now + min(valid_for, TRUSTED_FOR))
        return [(done, LockReply(status, owner.grant, valid_for, now - self._confirmed_at, term=self._confirmed_term))]

    def _expire(self, now: float) -> DeferredCalls:
        self._expires_at = next((deadline for _, deadline, _ in self._releases if deadline > now), inf)
        calls: DeferredCalls = []
        for owner in list(self.owners.values()):
            if owner.is_gone:
                self._abandon(owner, now)
            elif owner.done is not None and owner.waits_until <= now < owner.deadline:
                self._active[owner] = None
                self._expires_at = min(self._expires_at, owner.deadline)
            elif owner.done is not None and owner.deadline <= now:
                is_busy = owner.waits_until <= now and owner.grant is not None and owner.is_asking
                calls += self._reply(owner, LockStatus.BUSY if is_busy else LockStatus.PENDING, now)
                self._forget_if_idle(owner)
            elif owner.done is not None:
                self._expires_at = min(self._expires_at, owner.deadline, owner.waits_until)
        return calls

    def stop(self, status: LockStatus, reason: str, now: float, *, holders_too: bool = True) -> DeferredCalls:
        """Refuse requests from now on. The owners of a node that is only stopping can reclaim after its restart."""
        refusal = self._refusal = LockReply(status, reason=reason)
        self._refuses_holders = holders_too
        calls: DeferredCalls = []
        for owner in list(self.owners.values()):
            if holders_too or not owner.held:
                calls += [(owner.done, refusal)] if owner.done is not None else []
                owner.done = None
                if status is LockStatus.UNAVAILABLE or not owner.held:
                    # Its process may not hear of this, and reclaim the locks from the node's next run.
                    owner.trusted_until = max(owner.trusted_until, self._valid_until(owner))
                    self._abandon(owner, now)
        while holders_too and self._releases:
            calls.append((self._releases.popleft()[2], refusal))
        return calls
