"""The leader's queue of calls, which wait for its command worker (rules: fair queue, overload, blocked calls).

A call leaves the queue with its outcome, at its deadline, or when the leader changes, after which the caller's node
sends the call to the new leader. A scheduled call has no caller, and the leader's scheduler adds such a call again for
as long as the call is due.

Monitor: held, in every method.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from itertools import takewhile
from math import inf
from typing import Final

from msgspec.structs import replace

from raftlog.raft.consensus.entries import KEY
from raftlog.raft.server.commands.call_measures import CallMeasures
from raftlog.raft.server.commands.calls import GROUP_TIME, Call, Report
from raftlog.raft.server.commands.lanes import ANTICIPATION, Lane, Lanes, Pause
from raftlog.raft.server.commands.rests import Rests
from raftlog.raft.server.entry_rules import DEFAULT_RULES
from raftlog.raft.server.ports import CallRefusal

MAX_CALLS: Final = 64  # in one batch
MAX_BYTES: Final = 1 << 20  # of the payloads in one batch. A larger call has a batch of its own
BLOCKED_PAUSE: Final = 0.25  # seconds for which the other calls have the worker at least, after a wait in vain
LONG_LOCK_WAIT: Final = 0.25  # seconds from which even a successful wait is followed by a pause
QUANTUM: Final = 0.02  # seconds by which a lane may be ahead of others before calls leave their order of arrival
MAX_WAIT_SHARE: Final = 0.5  # of its timeout, for which a call may be expected to wait. The rest allows for errors
# Of its timeout, for which a refused call's process refuses that command by itself. The queue has ten times that work.
PAUSE_SHARE: Final = 0.05
MAX_PAUSE: Final = 0.5  # seconds
MIN_LONG_QUEUE: Final = 10  # calls
STALLED_AFTER: Final = 1.0  # seconds without a finished call
SUSPECT_FOR: Final = 60.0  # seconds after a failover in which a call that is sent again is suspect
MAX_UNMEASURED: Final = 8  # waiting calls of a command that has never run


@dataclass(slots=True)
class _Queued:
    call: Call
    command: str
    lane: Lane
    peer: str = ""  # the one that has forwarded the call, if any
    was_rolled_back: bool = False  # after it had finished, because of a later call of its group


class CallQueue:
    """The calls that have no outcome yet, including the ones that the worker is running."""

    def __init__(self, is_system_command: Callable[[str], bool] = DEFAULT_RULES.is_system_command) -> None:
        # The dispatcher sets these two once: the name of a payload's command, and whether a function is running now.
        self.command_of: Callable[[bytes], str] = lambda payload: ""
        self.is_running_call: Callable[[], bool] = lambda: False
        # When this node last became the leader, or -inf if that was by a transfer (rule: suspect calls).
        self.failover_at = -inf
        self.measures = CallMeasures()
        self._lanes = Lanes(is_system_command)
        self._rests = Rests()
        self._calls: dict[bytes, _Queued] = {}  # by key, in order of arrival
        self._batch: dict[bytes, _Queued] = {}  # likewise, from take() until update(), even if they have left
        self._taken_at = 0.0
        # Calls that were sent again while they ran. Their sender may have applied their entry before sending them
        # again.
        self._resent: set[bytes] = set()
        self._blocked_pause = Pause()  # during which no call waits for a lock, and blocked calls are not tried again

    def __len__(self) -> int:
        return len(self._calls)

    def scheduled(self) -> dict[str, list[Call]]:
        """Return the scheduled calls of each command."""
        calls: dict[str, list[Call]] = {}
        for each in self._calls.values():
            if each.call.is_scheduled:
                calls.setdefault(each.command, []).append(each.call)
        return calls

    def blocked(self) -> list[Call]:
        return [each.call for each in self._calls.values() if each.call.blocker]

    def lengths(self) -> dict[str, int]:
        """Return the number of calls of each command."""
        return dict(Counter(each.command for each in self._calls.values()))

    def longest_wait(self, now: float) -> float:
        """Return the seconds since the oldest call has arrived, apart from the running one and blocked ones."""
        running = next(iter(self._batch.values()), None)
        waiting = (each.call for each in self._calls.values() if each is not running and not each.call.blocker)
        return now - min((call.arrived_at for call in waiting), default=now)

    def long_queues(self, seconds: float, now: float) -> dict[str, int]:
        """Return the lengths of those commands' queues that have many calls, and at least `seconds` of work.

        There are none while the worker finishes no calls, because they are then waiting for something else.
        """
        if now > self.measures.last_run_at + STALLED_AFTER:
            return {}
        lanes = {each.command: each.lane for each in self._calls.values() if not each.call.is_scheduled}
        return {
            command: lane.length
            for command, lane in lanes.items()
            if lane.length >= MIN_LONG_QUEUE and self._lanes.expected_wait(lane) >= seconds
        }

    # Arrival

    def refusal_of(self, payload: bytes, deadline: float, now: float) -> CallRefusal | None:
        """Return why a call should not be added, if it would probably miss its deadline."""
        command = self.command_of(payload)
        lane = self._lanes.of_command(command)
        if not lane.length or lane is self._lanes.system or payload[KEY] in self._calls:
            return None
        wait, limit = self._lanes.expected_wait(lane), MAX_WAIT_SHARE * (deadline - now)
        if wait <= limit and (lane.duration.value or lane.length < MAX_UNMEASURED):
            return None
        text = f"the queue of the command {command!r} has a length of {lane.length:,}"
        if not lane.duration.is_reliable:
            return CallRefusal(f"{text}. Nothing was done; try again later", is_final=False)
        self.measures.note_refusal(command, now)
        pause = min(max(PAUSE_SHARE * (deadline - now), 0.0), MAX_PAUSE)
        text += f", and a wait of about {wait:.1f} s. The limit is {limit:.1f} s, half of the timeout"
        return CallRefusal(f"{text}. Nothing was done; try again in {pause:.2g} s", is_final=True, retry_after=pause)

    def add(self, payload: bytes, deadline: float, sender: str, now: float, *, is_resent: bool = False) -> None:
        """Add a caller's call. `sender` is the peer that has forwarded it, or "" for this node."""
        key = payload[KEY]
        if (known := self._calls.get(key)) is not None:
            known.call, known.peer = replace(known.call, deadline=max(known.call.deadline, deadline)), sender
            if key in self._batch:
                self._resent.add(key)
        else:
            is_suspect = is_resent and now < self.failover_at + SUSPECT_FOR
            self._insert(Call(payload, deadline, arrived_at=now, is_suspect=is_suspect), sender)

    def add_scheduled(self, call: Call, now: float) -> None:
        if call.key not in self._calls and not self._rests.is_resting(self.command_of(call.payload), now):
            self._insert(replace(call, arrived_at=now))

    def _insert(self, call: Call, sender: str = "") -> None:
        command = self.command_of(call.payload)
        lane = self._lanes.of_command(command, is_scheduled=call.is_scheduled)
        if not lane.length:
            lane.duration.expire(call.arrived_at)
        if not self._calls:
            self._lanes.overhead.expire(call.arrived_at)
        self._calls[call.key] = _Queued(call, command, lane, sender)
        lane.length += 1

    def note_write(self, now: float) -> None:
        """Record that a SQLite transaction was appended, which competes with the command worker for the write lock."""
        if not self._batch:
            self._lanes.slow_pause.note_other_work(now)

    # The next batch

    def take(self, now: float) -> list[Call]:
        """Return the calls for the command worker's next batch, if any. They stay in the queue."""
        for key in [key for key, each in self._calls.items() if each.call.deadline <= now]:
            self._remove(key, "expired")
        batch: list[Call] = []
        size = 0
        for call in self._candidates(now):
            size += len(call.payload)
            if batch and (len(batch) == MAX_CALLS or size > MAX_BYTES or call.runs_alone or batch[0].runs_alone):
                break
            batch.append(call)
        self._batch, self._taken_at = {call.key: self._calls[call.key] for call in batch}, now
        self._resent.clear()
        return batch

    def _candidates(self, now: float) -> list[Call]:
        """Return the calls that may be in the next batch, in order.

        Calls that are known to end quickly go first and by themselves, so that no other call rolls them back.
        """
        ending: list[Call] = []
        waiting: defaultdict[Lane, list[Call]] = defaultdict(list)
        for each in self._calls.values():
            if each.call.not_before and now < each.call.not_before:
                continue
            # Even the failure of a scheduled call can be blocked, because it is stored in the call's row.
            if each.was_rolled_back or (each.call.failure and not each.call.blocker) or each.call.must_give_up(now):
                ending.append(each.call)
            elif not each.call.blocker or now >= self._blocked_pause.until:
                waiting[each.lane].append(each.call)
        return ending or _interleave({lane: waiting[lane] for lane in self._lanes.choose(waiting, now)})

    def wait_until(self) -> float:
        """Return CallBatch.wait_until for the last batch. No call may miss its deadline because another waits."""
        if not self._batch or self._taken_at < self._blocked_pause.until:
            return 0.0
        return min((each.call for each in self._calls.values()), key=lambda call: call.deadline).give_up_at

    def next_retry(self, now: float) -> float:
        """Return the time at which take() may return the calls that it holds back at the moment, or inf."""
        times = [self._blocked_pause.until, self._lanes.slow_pause.until]
        times += [each.call.not_before for each in self._calls.values()]
        times += [call.give_up_at for call in self.blocked()]
        return min((time for time in times if time > now), default=inf)

    def may_extend_group(self, arriving: Iterable[bytes] = ()) -> bool:
        """Return whether the running batch has only short calls, and no other lane waits (rule: fair queue).

        `arriving` are the payloads of calls that have not been added yet.
        """
        running = {each.lane for each in self._batch.values()}
        if any(lane.is_slow or not lane.duration.is_reliable for lane in running) or self._lanes.others_wait(running):
            return False
        return all(self._lanes.of_command(self.command_of(payload)) in running for payload in arriving)

    def waiting_peers(self) -> set[str]:
        """Return the peers whose callers wait for the entry of the running batch."""
        return {each.peer for key, each in self._batch.items() if key in self._calls} - {""}

    # After an attempt

    def update(self, report: Report, now: float, *, expects_release: bool = False) -> None:
        """Keep what the attempt at the last batch has found out.

        If the leader `expects_release`, a call that it cannot take waits for the next leader for as long as it can.
        """
        if not self._batch:  # the leader has changed
            return
        self._charge(report, now)
        for call in report.calls:
            if call.key in self._calls:
                self._update_call(call, report.durations, now)
        for key in self._calls.keys() & report.unsupported.keys():
            queued = self._calls[key]
            not_before = queued.call.give_up_at if expects_release else 0.0
            queued.call = replace(queued.call, failure=report.unsupported[key], not_before=not_before)
        self._pause_blocked_calls(report, now)
        self._rest_failing_commands(report, now)
        for key in self._calls.keys() & report.obsolete:
            self._remove(key)
        self._batch = {}

    def _update_call(self, call: Call, finished: Collection[bytes], now: float) -> None:
        queued = self._calls[call.key]
        queued.call = replace(call, deadline=max(call.deadline, queued.call.deadline))
        queued.was_rolled_back = False
        if call.blocker:
            self._give_up_behind(queued, now)
        else:
            for key in takewhile(call.key.__ne__, self._batch):
                # An unfinished call that must run alone may exhaust the memory again, so it waits for its lane's turn.
                earlier = self._batch[key]
                earlier.was_rolled_back = key in finished or not earlier.call.runs_alone

    def _give_up_behind(self, blocked: _Queued, now: float) -> None:
        """Fail the lane's calls whose time is up. Trying each of them would take until after their deadlines."""
        for each in self._calls.values():
            if each.lane is blocked.lane and not each.call.blocker and now >= each.call.give_up_at:
                each.call = replace(each.call, blocker=blocked.call.blocker)

    def _pause_blocked_calls(self, report: Report, now: float) -> None:
        """Pause the blocked calls after a wait for a lock, so that the calls that need not wait get as much time."""
        first_key = next(iter(self._batch))
        blocker = next((call.blocker for call in report.calls if call.key == first_key), "")
        waited = report.lock_waits.get(first_key, 0.0)
        if self._taken_at < self._blocked_pause.until:
            self._blocked_pause.note_other_work(now)
        elif blocker:
            seconds = max(report.durations.get(first_key, now - self._taken_at), BLOCKED_PAUSE)
            self._blocked_pause.begin(now, seconds, seconds)
            self._move_to_end(blocker)
        elif waited >= LONG_LOCK_WAIT:
            self._blocked_pause.begin(now, ANTICIPATION, waited)

    def _rest_failing_commands(self, report: Report, now: float) -> None:
        """Remove the scheduled calls of each command that begins a rest, except those with a failure to commit."""
        for key, seconds in report.durations.items():
            self._rests.note_attempt(self._batch[key].command, seconds, now, has_failed=key in report.transient)
        for key, each in list(self._calls.items()) if report.transient else ():
            if each.call.is_scheduled and not each.call.failure and self._rests.is_resting(each.command, now):
                self._remove(key)

    def _move_to_end(self, blocker: str) -> None:
        """Let a call that has another blocker wait next."""
        for call in self.blocked():
            if call.blocker == blocker:
                self._calls[call.key] = self._calls.pop(call.key)

    def _charge(self, report: Report, now: float) -> None:
        """Add the attempt's time to the accounts of its lanes."""
        blocked = {call.key for call in report.calls if call.blocker}
        samples: defaultdict[Lane, list[float]] = defaultdict(list)
        for key, seconds in report.durations.items():
            each = self._batch[key]
            waited = report.lock_waits.get(key, 0.0)
            # A pause makes up for a long wait. Charging it too would delay the command's calls for other rows.
            each.lane.used += seconds - waited if waited >= LONG_LOCK_WAIT else seconds
            if key not in blocked or not each.lane.duration.is_reliable:  # part of a run is better than no estimate
                samples[each.lane].append(seconds - waited)
            if key not in blocked:
                self.measures.note_run(each.command, self._taken_at - each.call.arrived_at, seconds, now)
        for lane, durations in samples.items():
            lane.duration.add(sum(durations), now, len(durations))

        busy = sum(report.durations.values())
        overhead = max(now - self._taken_at - busy, 0.0)
        first_lane = next(iter(self._batch.values())).lane
        usual_overhead = self._lanes.overhead.value if self._lanes.overhead.is_reliable else 0.0
        first_lane.used += min(overhead, max(usual_overhead, GROUP_TIME))  # a single stall is not the lane's fault
        if samples and not report.problem:
            # A group waits only once for a lock, however many of its calls need that lock.
            waited = sum(seconds for key, seconds in report.lock_waits.items() if key not in blocked)
            self._lanes.overhead.add(overhead + waited, now)
        if first_lane.is_slow and samples:
            self._lanes.slow_pause.begin(now, min(ANTICIPATION, busy / 20), busy / 2)
        else:
            self._lanes.slow_pause.note_other_work(now)

    # Departure

    def answered(self, keys: Iterable[bytes], failed: Collection[bytes] = ()) -> None:
        """Remove the calls whose outcomes this node has applied. One that was resent is answered once more."""
        for key in keys:
            if key in self._calls and key not in self._resent:
                self._remove(key, "failed" if key in failed else "applied")

    def remove_scheduled(self) -> None:
        for key in [key for key, each in self._calls.items() if each.call.is_scheduled]:
            self._remove(key)

    def clear(self) -> None:
        for key in list(self._calls):
            self._remove(key)
        self._batch = {}

    def _remove(self, key: bytes, outcome: str = "") -> None:
        queued = self._calls.pop(key)
        queued.lane.length -= 1
        self._resent.discard(key)
        if outcome:
            self.measures.outcomes[queued.command, outcome] += 1


def _interleave(waiting: dict[Lane, list[Call]]) -> list[Call]:
    """Order the calls by the virtual time at which each would start. A lane's blocked calls are its first."""
    least_used = min((lane.used for lane in waiting), default=0.0)
    ranked = []
    for lane, calls in waiting.items():
        for position, call in enumerate(sorted(calls, key=lambda call: not call.blocker)[:MAX_CALLS]):
            start = lane.used - least_used + position * lane.duration.value
            ranked.append(((start // QUANTUM, -inf if call.blocker else call.arrived_at), call))
    return [call for _, call in sorted(ranked, key=lambda item: item[0])]
