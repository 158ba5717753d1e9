"""The leader's side of the lock table: the nodes' reports and leases, and the entries' locks (rule: lock table).

Monitor: held, in every method.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field
from math import inf
from typing import Final

from msgspec.structs import replace

from raftlog.consensus.entries import COMMAND, KEY
from raftlog.consensus.leases import has_lease
from raftlog.consensus.raft import Raft
from raftlog.consensus.reads import proves_leadership
from raftlog.consensus.state import Role
from raftlog.runtime.lock_messages import KEPT_FOR, LEASE, Grant, LockGrants, LockReport, Reclaim
from raftlog.runtime.lock_modes import CONFLICTS, Locking
from raftlog.runtime.lock_table import LockTable, Name, Source

RETRY_INTERVAL: Final = 0.02  # seconds before leadership is checked again after a failure

_SESSION: Final = slice(KEY.start, KEY.start + 16)


class LeadershipCheck:
    """Finds out through reads when the current leader was still leading. Their IDs are negative, unlike in reads.py."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self.led_at = -inf
        self._id = 0
        self._asked_at: float | None = None  # of the read that is under way
        self._retry_at = -inf
        self.has_asked = False  # whether the core has new output. ConsensusState.settle() clears it

    def start_over(self) -> None:
        self.led_at, self._asked_at = -inf, None

    def ask(self, now: float) -> None:
        if self._asked_at is not None and now < self._asked_at + self._raft.settings.election_timeout:
            return
        if now >= self._retry_at:
            self._id, self._asked_at, self.has_asked = self._id - 1, now, True
            self._raft.request_read(self._id, now)

    def answered(self, reads: Iterable[tuple[int, int]], now: float) -> None:
        for request_id, index in reads:
            if request_id == self._id and self._asked_at is not None:
                if index:
                    self.led_at = self._asked_at
                else:
                    self._retry_at = now + RETRY_INTERVAL
                self._asked_at = None


@dataclass(slots=True)
class _Stream:
    """The reports of one run of a node."""

    report: LockReport  # the last one
    lease_until: float = inf
    answers: int = 0  # how many have been sent in this epoch
    is_broken: bool = False  # whether the node must reclaim everything
    is_proven: bool = False  # whether the report that is being handled shows that this server leads
    grants: list[Grant] = field(default_factory=list)


class LockLeader:
    """The table exists only in the leader's memory, and is empty on other nodes."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._lease = max(LEASE, KEPT_FOR * raft.settings.election_timeout)
        self.check = LeadershipCheck(raft)
        # Returns the Locking of a payload, if it has one. node/node.py sets it once, if there is a database.
        self.locking_of: Callable[[bytes], Locking | None] = lambda payload: None
        self.table = LockTable()
        self._streams: dict[Source, _Stream] = {}
        self._to_answer: dict[Source, None] = {}
        self._handed_over_by = 0  # the entry that has freed locks for waiters since the last answers, if any
        # The nodes that a new leader waits for before it grants row locks and advisory locks, and until when.
        self._rows_await: set[str] = set()
        self._advisory_awaits: set[str] = set()
        self._rows_at = self._advisory_at = inf
        # The members, and until when each former member may still have locks.
        self._members = set(raft.configuration.servers)
        self._former: dict[str, float] = {}
        self.deadline = inf  # expire() has nothing to do before this

    @property
    def has_work(self) -> bool:
        return bool(self._to_answer or self.table.grants)

    def note_members(self, now: float) -> None:
        members = set(self._raft.configuration.servers)
        self._former |= dict.fromkeys(self._members - members, now + LEASE)
        self._members = members

    def start_over(self, connected: Iterable[str], now: float) -> None:
        """Begin a term. Certification protects rows, so their locks wait only briefly, and only for connected nodes."""
        raft = self._raft
        self.check.start_over()
        self.table, self._streams, self._to_answer, self._handed_over_by = LockTable(raft.log.last_index), {}, {}, 0
        self._rows_await, self._advisory_awaits, self.deadline = set(), set(), inf
        if raft.role is Role.LEADER:
            self.table.previous_term = raft.log.term_at(raft.as_leader.first_own_index - 1)
            self.note_members(now)
            self._rows_await = {raft.node_id, *connected}
            self._advisory_awaits = self._members | {each for each, until in self._former.items() if until > now}
            self._rows_at, self._advisory_at = now + raft.settings.election_timeout / 2, now + LEASE
            self.deadline = min(self._rows_at, self._advisory_at)
            self._open()

    def _open(self) -> None:
        table, rows, advisory = self.table, not self._rows_await, not self._advisory_awaits
        if (rows, advisory) != (table.grants_rows, table.grants_advisory):
            table.open(rows=rows, advisory=advisory)

    # Reports

    def receive(self, report: LockReport, now: float) -> None:
        raft, table, source = self._raft, self.table, (report.sender, report.run)
        if raft.role is not Role.LEADER or report.term != raft.current_term:
            return
        stream = self._streams.get(source)
        if stream is not None and report.number <= stream.report.number:
            return
        self._to_answer[source] = None
        if report.number == report.epoch:
            self._collect_grants()
            stream = self._streams[source] = _Stream(report, stream.lease_until if stream else inf)
            listed = {each.owner for each in report.operations if isinstance(each, Reclaim)}
            table.drop(each for each in table.owners.values() if each.source == source and each.id not in listed)
            for operation in report.operations[: len(listed)]:  # these come first, and void all earlier requests
                table.perform(operation, source)
            table.grants[:] = [(to, each) for to, each in table.grants if to != source or not each.taken]
            operations = report.operations[len(listed) :]
        elif stream is None or stream.is_broken or report.number != stream.report.number + 1:
            stream = self._streams.setdefault(source, _Stream(report))
            stream.report, stream.is_broken = report, True
            return
        else:
            operations = report.operations
        stream.report, stream.is_proven = report, proves_leadership(raft, report, report.incarnation)
        if report.sender != raft.node_id:
            stream.lease_until = now + self._lease
            self.deadline = min(self.deadline, stream.lease_until)
        if self._rows_await or self._advisory_awaits:
            self._rows_await.discard(report.sender)
            self._advisory_awaits -= {report.sender} if report.is_complete else set()
        for operation in operations:
            table.perform(operation, source)
        self._open()

    def _collect_grants(self) -> None:
        for source, grant in self.table.grants:
            self._streams[source].grants.append(grant)
            self._to_answer[source] = None
        self.table.grants.clear()

    def take_answers(self, now: float) -> list[LockGrants]:
        """Return the answers that are due. Each grant is also a read index."""
        raft, answers = self._raft, []
        self._collect_grants()
        for source in self._to_answer:
            stream = self._streams[source]
            report, stream.answers = stream.report, stream.answers + 1
            grants = [replace(each, index=max(each.index, raft.commit_index)) for each in stream.grants]
            if grants:
                raft.expect_commit(report.sender, max(each.index for each in grants))
            header = raft.current_term, raft.node_id, report.sender, report.run, report.epoch
            number, is_confirmed = 0 if stream.is_broken else stream.answers, stream.is_proven or has_lease(raft, now)
            answer = LockGrants(*header, number, report.number, report.sent_at, grants, is_confirmed, self._lease)
            answers.append(replace(answer, confirmed_by=self._handed_over_by))
            stream.grants, stream.is_proven = [], False
        self._to_answer, self._handed_over_by = {}, 0
        return answers

    def expire(self, now: float) -> None:
        """End the leases that have run out. Only a server that was still leading then may give their locks away."""
        led_at = now if has_lease(self._raft, now) else self.check.led_at
        if now >= self._rows_at:
            self._rows_await.clear()
        if led_at >= self._advisory_at:
            self._advisory_awaits.clear()
        in_use = {owner.source for owner in self.table.owners.values()}
        for source, stream in self._streams.items():
            if stream.lease_until <= (led_at if source in in_use else now):
                stream.lease_until, stream.is_broken = inf, stream.is_broken or source in in_use
                self.table.drop(owner for owner in self.table.owners.values() if owner.source == source)
        self._open()
        deadline = min((stream.lease_until for stream in self._streams.values()), default=inf)
        deadline = min(deadline, self._advisory_at if self._advisory_awaits else inf)
        if deadline <= now:
            self.check.ask(now)
            deadline = now + RETRY_INTERVAL
        self.deadline = min(deadline, self._rows_at if self._rows_await else inf)

    # Entries

    def admit(
        self, payloads: list[bytes], node_id: str, resent: Container[bytes]
    ) -> tuple[list[bytes], list[Locking | None], dict[bytes, str]]:
        """Return the payloads that may be appended together, their Lockings, and why each other key is refused."""
        if self._raft.role is not Role.LEADER:
            return payloads, [], {}
        admitted, lockings, refused = [], [], {}
        needed: dict[Name, int] = {}  # the modes that the admitted payloads need
        for payload in payloads:
            locking, reason = None, ""
            if payload[0] == COMMAND:
                reason = self.table.command_refusal(payload[_SESSION])
            elif (locking := self.locking_of(payload)) is not None:
                is_resent = payload[KEY] in resent
                reason = self.table.refusal(locking, node_id, is_resent=is_resent)
                for lock in locking.needs if needed and not is_resent else ():
                    if needed.get(lock[:2], 0) & CONFLICTS[lock.mode]:
                        reason = f"another entry has just needed a lock that conflicts with {lock.describe()}"
                for lock in locking.needs if len(payloads) > 1 and not reason else ():
                    needed[lock[:2]] = needed.get(lock[:2], 0) | 1 << lock.mode
            if reason:
                refused[payload[KEY]] = reason
            else:
                admitted.append(payload)
                lockings.append(locking)
        return admitted, lockings, refused

    def appended(self, payloads: list[bytes], lockings: list[Locking | None], first_index: int) -> None:
        """Record the changes of all these entries before a waiter gets one of their locks."""
        changes = self.table.changes
        for index, (payload, locking) in enumerate(zip(payloads, lockings, strict=True), first_index):
            if payload[0] == COMMAND:
                changes.last_command = index
            elif locking is not None:
                changes.note(locking.needs, index)
        for index, locking in enumerate(lockings, first_index):
            if locking is not None:
                self.table.appended(locking, index)
                self._handed_over_by = index if self.table.grants else 0
