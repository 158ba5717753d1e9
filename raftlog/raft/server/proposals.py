"""Track pending proposals and route them to the leader.

This node *places* a proposal by appending it, if it is the leader, or by forwarding it to the leader. It places the
proposal again whenever the leader or term changes, the connection is lost, or the leader rejects it. This is safe
because each entry carries its client session and sequence number (rule: applied once). A call of a command takes the
same route, but ends in the leader's CallQueue instead of its log.

A proposal completes when *this* node has applied the entry, so that the caller can read its own write. On PostgreSQL,
the leader may send the outcome of a transaction earlier (rule: primary first). Otherwise a proposal fails at its
deadline: as "unknown" if any placement may have put the proposal in a log, or else as "not proposed". The deadline does
not apply to a committed proposal that is only waiting to be applied here, because a migration can take hours.

Monitor: held, in every method. Methods return the calls to run outside the monitor instead of making them.
"""

from collections.abc import Callable, Container, Iterable, Mapping
from dataclasses import dataclass
from math import ceil, inf
from typing import Final

import msgspec

from raftlog.exceptions import NotProposed, Overloaded
from raftlog.exceptions.proposals import LeaderBusy, NoLeader, NotLeader, WriteLockHeld
from raftlog.raft.consensus.entries import COMMAND, KEY, SCHEMA, TRANSACTION
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.state import Role
from raftlog.raft.coordinator.lock_table import HOLD_LIMIT, Caller, LockTable
from raftlog.raft.server.commands.call_queue import CallQueue
from raftlog.raft.server.deferred import DeferredCalls
from raftlog.raft.server.entry_rules import DEFAULT_RULES, EntryRules
from raftlog.raft.server.measures import Histogram
from raftlog.raft.server.pending_responses import PendingResponses
from raftlog.raft.server.ports import (
    UNKNOWN,
    CallRefusal,
    Done,
    ForwardProposals,
    ForwardResponse,
    Outcome,
    Proposal,
    not_proposed,
)

MAX_FORWARD_BYTES: Final = 1 << 20  # payload bytes in one ForwardProposals. A larger payload is sent on its own
RETRY_INTERVAL: Final = 0.05  # seconds until a refused proposal is placed again with the same leader
COMMITTED_EXTENSION: Final = 1.0  # seconds by which the deadline of a committed proposal moves each time
DEADLINES_PER_SECOND: Final = 20  # deadlines are rounded up, so that many callers share one

_OVERLOADED: Final = "the leader is overloaded; try again later"


@dataclass(slots=True)
class Waiter:
    """One proposal that has no outcome yet."""

    payload: bytes
    deadline: float
    done: Done
    came_at: float
    # The leader and term with which the proposal was last placed, or None if no leader has it.
    placed_with: tuple[str, int] | None = None
    # The number of placements that may have put the proposal in a log. Each placement adds one, and a rejection
    # subtracts one.
    placements: int = 0
    # (index, term) at which a leader has appended the proposal; (0, 0): unknown. The position stays once that entry is
    # committed.
    position: tuple[int, int] = (0, 0)


class Proposals:
    """All proposals of this node's callers."""

    def __init__(
        self,
        raft: Raft,
        locks: LockTable,
        log_time: Callable[[float], int],
        max_waiting: int,
        rules: EntryRules = DEFAULT_RULES,
    ) -> None:
        self._raft = raft
        self._locks = locks  # if this server leads, the write lock keeps some proposals from being appended
        self._log_time = log_time
        self._max_waiting = max_waiting
        # Key of a proposal without an outcome -> its caller. Changes: submit() adds, resolve() removes.
        self.waiters: dict[bytes, Waiter] = {}
        # Keys that expire() places again at `retry_at` (inf: there are none, or no leader).
        self._unplaced: list[bytes] = []
        self.retry_at = inf
        # This node's calls that its own queue has refused. expire() handles them at once.
        self._refusals: dict[bytes, CallRefusal] = {}
        # Keys that take_forward() sends to the leader next; and request id -> (peer, keys) without an answer.
        self.to_forward: list[bytes] = []
        self._forwarded: dict[int, tuple[str, list[bytes]]] = {}
        self._next_request_id = 1
        # Deadline -> how many waiters have that deadline. Invariant: no count is 0.
        self._waiting_until: dict[float, int] = {}
        # The message of the current leader's last LeaderBusy, for callers that time out, or "".
        self._leader_busy = ""
        self._transfer_term = 0  # the last term in which a leader has asked this node to take over
        self.calls = CallQueue(rules.is_system_command)  # for this leader's worker
        self._rules = rules
        self.responses = PendingResponses()

    def __len__(self) -> int:
        return len(self.waiters)

    @property
    def wait_for_apply(self) -> bool:
        """Whether a caller waits for this node to apply an entry, and not for the leader to send the outcome."""
        if not self._raft.leader_epoch:
            return bool(self.waiters)
        return any(waiter.position[0] or self._is_call(waiter.payload) for waiter in self.waiters.values())

    def is_awaited(self, key: bytes) -> bool:
        return key in self.waiters or key in self.responses

    def may_extend_group(self) -> bool:
        """Return whether the command worker may add more calls to its group.

        It may if this leader knows of nothing that waits for the group, except more calls.
        """
        held_back = [payload for each in self._locks.held_back for payload in each.payloads]
        if self._locks.waiting or not all(map(self._is_call, held_back)):
            return False
        return self.calls.may_extend_group(held_back)

    def _is_call(self, payload: bytes) -> bool:
        return payload[0] == COMMAND

    # From callers

    def submit(self, proposals: Iterable[Proposal], now: float, resent: Container[bytes] = ()) -> DeferredCalls:
        """Accept proposals, each with a deadline instead of a timeout, and place them together.

        The caller has checked that the payloads are well-formed (rule: malformed entries).
        `resent` has the keys of those that an earlier process of this node may have placed.
        Return the calls for the ones that are rejected immediately. Every other payload gets one outcome later.
        """
        refused: DeferredCalls = []
        fresh: list[bytes] = []
        for payloads, deadline, done in proposals:
            room = max(self._max_waiting - len(self.waiters), 0)
            if len(payloads) > room:
                waiting = len(self.waiters)
                text = f"{waiting} proposals are queued on this node; the limit is {self._max_waiting}: try again later"
                refused.append((done, [not_proposed(payload[KEY], Overloaded, text) for payload in payloads[room:]]))
                payloads = payloads[:room]
            fresh += self._add(payloads, deadline, done, now)
        for key in fresh if resent else ():
            if key in resent and self._is_call(self.waiters[key].payload):
                self.waiters[key].placements = 1
        self._place(fresh, now)
        return refused

    def _add(self, payloads: list[bytes], deadline: float, done: Done, now: float) -> list[bytes]:
        """Register one caller's payloads, and return the keys of the ones that were not already pending."""
        deadline = ceil(deadline * DEADLINES_PER_SECOND) / DEADLINES_PER_SECOND
        fresh: list[bytes] = []
        for payload in payloads:
            key = payload[KEY]
            waiting = self.waiters.get(key)
            if waiting is None:
                self.waiters[key] = Waiter(payload, deadline, done, now)
                fresh.append(key)
            else:  # the same caller over a new connection
                waiting.done = done
        if fresh:
            self._waiting_until[deadline] = self._waiting_until.get(deadline, 0) + len(fresh)
        return fresh

    def propose_forwarded(
        self, message: ForwardProposals, now: float, malformed: Mapping[bytes, str] | None = None
    ) -> ForwardResponse | None:
        """Append another node's proposals, if this server leads.

        `malformed` has the reason for each of them that is not well-formed, by key.
        Return None if the write lock holds some of them back, in which case append_held_back() responds later.
        Also returns None if the response waits for the outcomes.
        """
        if malformed:
            text = next(iter(malformed.values()))
            return self._forward_response(message.sender, message.request_id, 0, "unsupported", malformed, text)
        resent = set(message.resent)
        callers = {key: Caller(now + timeout, key in resent) for key, timeout in message.timeouts.items()}
        passing, held_back = self._partition(message.payloads)
        if held_back and not self._locks.has_room(held_back):
            return self._forward_response(message.sender, message.request_id, 0, "overloaded")
        sends_outcomes = bool(self._raft.leader_epoch) and all(map(self._rules.needs_only_primary, message.payloads))
        response = self._append_forwarded(
            message.sender, message.request_id, passing, callers, now, expects_commit=not sends_outcomes
        )
        if sends_outcomes and response.first_index and not held_back:
            self.responses.add(response, [payload[KEY] for payload in passing])
            return None
        if not held_back or response.reason:
            return response
        self._locks.hold(held_back, message.sender, message.request_id, now, callers)
        return None

    def _partition(self, payloads: list[bytes]) -> tuple[list[bytes], list[bytes]]:
        """Return the payloads that may be appended now, and the ones that the write lock holds back."""
        if not self._locks.is_closed or self._raft.role is not Role.LEADER:
            return payloads, []
        passing: list[bytes] = []
        held_back: list[bytes] = []
        # A call can still be refused while it waits for another writer. Behind other calls, its place is the queue.
        is_workers_lock = self.calls.is_running_call()
        for payload in payloads:
            must_wait = self._locks.holds_back(payload) and not (is_workers_lock and self._is_call(payload))
            (held_back if must_wait else passing).append(payload)
        return passing, held_back

    def _append_forwarded(
        self,
        peer: str,
        request_id: int,
        payloads: list[bytes],
        callers: Mapping[bytes, Caller],
        now: float,
        *,
        expects_commit: bool = True,
    ) -> ForwardResponse:
        first_index, reason, text = 0, "", ""
        refusals = {}
        try:
            first_index = self._append_entries(payloads, now)
            refusals = self._queue_calls(payloads, peer, callers, now)
            if first_index and expects_commit:
                self._raft.expect_commit(peer, self._raft.log.last_index)
        except NotLeader:
            reason = "not_leader"
        except LeaderBusy as error:
            reason, text = "leader_busy", str(error)
        except Overloaded:
            reason = "overloaded"
        response = self._forward_response(peer, request_id, first_index, reason, text=text)
        return msgspec.structs.replace(response, refusals=refusals)

    def _append_entries(self, payloads: list[bytes], now: float) -> int:
        """Append the payloads that are not calls, and return the index of the first, or 0 if there is none.

        Raises NotLeader or Overloaded, having done nothing. The calls must then not be queued either.
        """
        entries = [payload for payload in payloads if not self._is_call(payload)]
        if not entries:
            if payloads:
                self._raft.must_accept_proposals(now)
            return 0
        first_index = self._raft.propose(entries, self._log_time(now), now).index
        self._appended(entries)
        if not self._raft.leader_epoch and any(entry[0] == TRANSACTION for entry in entries):
            self.calls.note_write(now)
        return first_index

    def _queue_calls(
        self, payloads: list[bytes], peer: str, callers: Mapping[bytes, Caller], now: float
    ) -> dict[bytes, CallRefusal]:
        """Queue the calls of `peer`, or of this node if that is "". Return the refused ones (rule: overload)."""
        refusals = {}
        for payload in filter(self._is_call, payloads):
            deadline, has_resent = callers.get(payload[KEY], Caller(now))
            if not has_resent and (refusal := self.calls.refusal_of(payload, deadline, now)):
                refusals[payload[KEY]] = refusal
            else:
                self.calls.add(payload, deadline, peer, now, is_resent=has_resent)
        return refusals

    def _appended(self, payloads: list[bytes]) -> None:
        self._locks.appended(payloads)
        for peer in self.calls.waiting_peers():  # it may be the worker's entry
            self._raft.expect_commit(peer, self._raft.log.last_index)

    def _forward_response(
        self, peer: str, request_id: int, first_index: int, reason: str, keys: Iterable[bytes] = (), text: str = ""
    ) -> ForwardResponse:
        raft = self._raft
        return ForwardResponse(raft.current_term, raft.node_id, peer, request_id, first_index, reason, list(keys), text)

    def append_held_back(self, now: float) -> tuple[list[ForwardResponse], DeferredCalls]:
        """Append the payloads that are no longer held back, and refuse any that were held back for too long.

        Return the responses to peers and the calls for local callers.
        """
        responses: list[ForwardResponse] = []
        answered: DeferredCalls = []
        for refused in self._locks.expire(now):
            keys = [payload[KEY] for payload in refused.payloads]
            assert self._locks.holder is not None
            holder = self._locks.holder.describe(now)
            if refused.peer:
                responses.append(self._forward_response(refused.peer, refused.request_id, 0, "locked", keys, holder))
            else:
                answered += self._locked_out(self._unplace(keys), holder, now)
        while (held_back := self._locks.take_released()) is not None:
            keys = [payload[KEY] for payload in held_back.payloads]
            if held_back.peer:
                response = self._append_forwarded(
                    held_back.peer, held_back.request_id, held_back.payloads, held_back.callers, now
                )
                responses.append(msgspec.structs.replace(response, keys=keys))
            else:
                self._place(keys, now)
        return responses, answered

    def _locked_out(self, keys: list[bytes], holder: str, now: float) -> DeferredCalls:
        """Fail write sets, whose callers then queue for the write lock. Retry commands if there is time."""
        ended = {
            key
            for key in keys
            if not (waiter := self.waiters[key]).placements
            and (waiter.payload[0] in (TRANSACTION, SCHEMA) or waiter.deadline < now + 2 * HOLD_LIMIT)
        }
        self._park([key for key in keys if key not in ended], now)
        return self._end([key for key in keys if key in ended], WriteLockHeld, f"{holder}; try again when it has ended")

    # From the log

    def resolve(self, outcomes: Iterable[Outcome], now: float = 0.0, waited: Histogram | None = None) -> DeferredCalls:
        """Match outcomes with their callers. `waited` counts how long each caller has waited until `now`."""
        answered: dict[Done, list[Outcome]] = {}
        pop, waiting_until = self.waiters.pop, self._waiting_until
        for outcome in outcomes:
            waiter = pop(outcome.key, None)
            if waiter is not None:
                if others := waiting_until.pop(waiter.deadline) - 1:
                    waiting_until[waiter.deadline] = others
                answered.setdefault(waiter.done, []).append(outcome)
                if waited is not None:
                    waited.observe(now - waiter.came_at)
        return list(answered.items())

    def is_committed(self, key: bytes) -> bool:
        """Return whether this proposal is committed, and only waits for the state machine thread to apply its entry."""
        raft, waiter = self._raft, self.waiters.get(key)
        if waiter is None or raft.lacks_database:
            return False
        index, term = waiter.position if waiter.position[0] else self._find_committed(key)
        return raft.last_applied < index <= min(raft.commit_index, raft.log.stable_index) and (
            raft.log.term_at(index) == term
        )

    def _find_committed(self, key: bytes) -> tuple[int, int]:
        """Return the position of a proposal, which the leader does not report for a call, or when sending the outcome.

        A call's key is within the entry of its group.
        """
        raft = self._raft
        index = raft.last_applied
        while index < raft.commit_index and (batch := raft.log.slice(index + 1, raft.commit_index, MAX_FORWARD_BYTES)):
            for payload in batch.payloads:
                index += 1
                if payload[0] in (TRANSACTION, SCHEMA) and key in payload:
                    return index, raft.log.term_at(index)
        return 0, 0

    def _note_appended(self, keys: Iterable[bytes], first_index: int, term: int) -> None:
        waiters = self.waiters
        entries = (key for key in keys if key not in waiters or not self._is_call(waiters[key].payload))
        for index, key in enumerate(entries, first_index) if first_index else ():
            waiter = waiters.get(key)
            if waiter is not None and not (waiter.position[0] and self.is_committed(key)):
                waiter.position = index, term

    def _postpone(self, waiter: Waiter, deadline: float) -> None:
        waiting_until = self._waiting_until
        if others := waiting_until.pop(waiter.deadline) - 1:
            waiting_until[waiter.deadline] = others
        waiter.deadline = deadline
        waiting_until[deadline] = waiting_until.get(deadline, 0) + 1

    # From changes of leadership and the wire

    def leadership_changed(self, now: float) -> None:
        """Place every proposal again, unless it is already placed with the current leader in the current term."""
        raft = self._raft
        self._leader_busy = ""
        place = (raft.leader_id, raft.current_term)
        for keys in (self.to_forward, *(keys for _, keys in self._forwarded.values())):
            self._unplace(keys)  # not sent, or not answered: these are not placed, even if the leader is the same
        self.to_forward.clear()
        self._forwarded.clear()
        self.responses.clear()
        self._unplaced.clear()
        self._refusals.clear()
        self.calls.clear()
        if raft.role is Role.CANDIDATE and raft.as_candidate.leadership_transfer:
            self._transfer_term = raft.current_term
        if raft.role is Role.LEADER:
            self.calls.failover_at = -inf if raft.current_term == self._transfer_term else now
        self._place([key for key, waiter in self.waiters.items() if waiter.placed_with != place], now)

    def take_forward(self, peer: str, now: float) -> ForwardProposals | None:
        """Take the proposals to send to `peer` now, or return None if there are none or that peer does not lead.

        Calls and entries have separate messages, because the write lock may delay the response only for the entries.
        """
        raft = self._raft
        if not self.to_forward or raft.leader_id != peer:
            return None
        keys: list[bytes] = []
        payloads: list[bytes] = []
        skipped: list[bytes] = []
        size = taken = 0
        for key in self.to_forward:
            waiter = self.waiters.get(key)
            if waiter is not None and payloads and self._is_call(waiter.payload) != self._is_call(payloads[0]):
                skipped.append(key)
            elif waiter is not None:
                size += len(waiter.payload)
                if payloads and size > MAX_FORWARD_BYTES:
                    break
                waiter.placements += 1
                keys.append(key)
                payloads.append(waiter.payload)
            taken += 1
        self.to_forward[:taken] = skipped
        if not payloads:
            return None
        request_id = self._next_request_id
        self._next_request_id += 1
        self._forwarded[request_id] = (peer, keys)
        timeouts = {key: self.waiters[key].deadline - now for key in keys if self._is_call(self.waiters[key].payload)}
        resent = [key for key in timeouts if self.waiters[key].placements > 1]
        return ForwardProposals(raft.current_term, raft.node_id, peer, request_id, payloads, timeouts, resent)

    def forward_answered(self, response: ForwardResponse, now: float) -> DeferredCalls:
        """Handle the leader's response to forwarded proposals."""
        _, keys = self._forwarded.pop(response.request_id, ("", []))
        if not response.reason:
            # The payloads that a write lock did not hold back were appended earlier, so first_index is an upper bound.
            for key in set(keys).difference(response.keys) if response.keys else ():
                self._note_appended([key], response.first_index, response.term)
            self._note_appended(response.keys or keys, response.first_index, response.term)
            self._leader_busy = ""
            refused = self._unplace([key for key in keys if key in response.refusals], were_refused=True)
            return self._handle_refusals({key: response.refusals[key] for key in refused}, now)
        untouched: list[bytes] = []
        if response.keys:
            untouched = [key for key in keys if key not in response.keys]
            keys = [key for key in keys if key in response.keys]
        refused = self._unplace(keys, were_refused=True)
        ended = [key for key in refused if not self.waiters[key].placements]
        if response.reason == "unsupported":  # the leader has not appended the others either: place them again now
            answered = self._end(ended, NotProposed, response.text)
            self._place(self._unplace(untouched, were_refused=True), now)
            return answered
        if response.reason == "leader_busy":  # the callers keep waiting
            self._leader_busy = response.text
        if response.reason == "locked":
            return self._locked_out(refused, response.text, now)
        if response.reason == "overloaded":
            return self._end(ended, Overloaded, _OVERLOADED)
        self._park(refused, now)
        return []

    def _handle_refusals(self, refusals: Mapping[bytes, CallRefusal], now: float) -> DeferredCalls:
        """Fail the calls that the queue has refused, or place them again if the refusal is not the last word."""
        outcomes = []
        for key, refusal in refusals.items():
            if (waiter := self.waiters.get(key)) is None:
                continue
            has_time = now < (waiter.came_at + waiter.deadline) / 2
            if waiter.placements or (has_time and not refusal.is_final):
                self._park([key], now)
            else:
                outcomes.append(not_proposed(key, Overloaded, refusal.text, refusal.retry_after))
        return self.resolve(outcomes)

    def peer_lost(self, peer: str, now: float) -> None:
        """Place the proposals that were forwarded over the lost connection to `peer` again."""
        lost = [request_id for request_id, (to, _) in self._forwarded.items() if to == peer]
        for request_id in lost:
            self._park(self._unplace(self._forwarded.pop(request_id)[1]), now)

    # From the timer

    @property
    def next_deadline(self) -> float:
        """When expire() has something to do."""
        return 0.0 if self._refusals else min([self.retry_at, *self._waiting_until])

    def expire(self, now: float) -> DeferredCalls:
        """Retry rejected proposals, and fail the expired ones."""
        if now >= self.retry_at:
            self.retry_at = inf
            unplaced, self._unplaced = self._unplaced, []
            self._place(unplaced, now)
        refusals, self._refusals = self._refusals, {}
        answered = self._handle_refusals(refusals, now)
        ended: list[bytes] = []
        text = "no answer within the time limit" + (self._leader_busy and f"; {self._leader_busy}")
        if min(self._waiting_until, default=inf) <= now:
            ended = [key for key, waiter in self.waiters.items() if waiter.deadline <= now]
        if self._rules.keeps_committed:
            committed = set(filter(self.is_committed, ended))
            ended = [key for key in ended if key not in committed]
            for key in committed:
                self._postpone(self.waiters[key], max(self.waiters[key].deadline, now + COMMITTED_EXTENSION))
        if self._raft.leader_id == "":
            voters = sorted(self._raft.configuration.voters)
            text = (
                f"no leader: no majority of {voters} can be reached from {self._raft.node_id}; run "
                "`manage.py raft status` for advice"
            )
        return answered + self._end(ended, NoLeader, text)

    def end_all(self, error: type[NotProposed], text: str) -> DeferredCalls:
        """Fail every pending proposal, because the node is shutting down or has stopped serving."""
        return self._end(list(self.waiters), error, text)

    # Internals

    def _end(self, keys: list[bytes], error: type[NotProposed], text: str) -> DeferredCalls:
        outcomes: list[Outcome] = []
        for key in keys:
            waiter = self.waiters.get(key)
            if waiter is None:
                continue
            if waiter.placements:
                outcomes.append(Outcome(key, UNKNOWN, 0, msgspec.msgpack.encode(("OutcomeUnknown", text))))
            else:
                outcomes.append(not_proposed(key, error, text))
        return self.resolve(outcomes)

    def _unplace(self, keys: list[bytes], *, were_refused: bool = False) -> list[bytes]:
        """Mark these proposals as not placed, and return the ones that are still pending."""
        keys = [key for key in keys if key in self.waiters]
        for key in keys:
            self.waiters[key].placed_with = None
            self.waiters[key].placements -= were_refused
        return keys

    def _park(self, keys: list[bytes], now: float) -> None:
        """Place these again after RETRY_INTERVAL."""
        if keys:
            self._unplaced.extend(keys)
            self.retry_at = min(self.retry_at, now + RETRY_INTERVAL)

    def _place(self, keys: list[bytes], now: float) -> None:
        raft = self._raft
        keys = [key for key in keys if key in self.waiters]
        if not keys:
            return
        if raft.role is Role.LEADER:
            if not self._append_own(keys, now):
                self._park(keys, now)
                return
        elif raft.leader_id:
            self.to_forward.extend(keys)
        else:
            self._unplaced.extend(keys)
            return
        for key in keys:
            self.waiters[key].placed_with = None if key in self._refusals else (raft.leader_id, raft.current_term)

    def _append_own(self, keys: list[bytes], now: float) -> bool:
        """Append the proposals that the write lock does not hold back. Return False if all must wait."""
        passing, held_back = self._partition([self.waiters[key].payload for key in keys])
        if passing:
            try:
                first_index = self._append_entries(passing, now)
            except (NotLeader, Overloaded) as error:
                self._leader_busy = str(error) if isinstance(error, LeaderBusy) else ""
                return False
            self._leader_busy = ""
            self._note_appended([payload[KEY] for payload in passing], first_index, self._raft.current_term)
        calls = {payload[KEY]: self.waiters[payload[KEY]] for payload in filter(self._is_call, passing)}
        callers = {key: Caller(waiter.deadline, waiter.placements > 0) for key, waiter in calls.items()}
        refusals = self._queue_calls(passing, "", callers, now)
        self._refusals |= refusals
        for payload in passing:
            self.waiters[payload[KEY]].placements += payload[KEY] not in refusals
        if held_back:  # the limit for waiting callers covers these too
            self._locks.hold(held_back, "", 0, now)
        return True
