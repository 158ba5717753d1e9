"""Checks that the hosts of a run have behaved as one database: fresh reads, keys in order, one holder of the lock.

Clients take the time before a statement begins and after it returns, so a delay in a client can only make a check more
lenient. All processes share one monotonic clock.

Rules: fresh reads, keys in order, cluster's write lock.
"""

import bisect
import math
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from tests.torture import records
from tests.torture.orm_rows import IMMEDIATE, NEWEST, READ_COMMITTED
from tests.torture.records import Call

SHOWN: Final = 5  # examples of one kind of mistake
# How a transaction may fail after BEGIN IMMEDIATE, even without a fault.
LOCK_ERRORS: Final = ("DatabaseLocked", "TransactionNotProposed", "TransactionOutcomeUnknown")
# These need a fault. A conflict at COMMIT is raised as WriteLockLost.
CONFLICTS: Final = ("WriteLockLost", "TransactionConflict", "UniqueConflict")
# On PostgreSQL, these need a fault too. The change of primary that a fault causes may come some seconds after its end.
LOST_SESSIONS: Final = ("PrimaryLost", "SessionLost")
FAILOVER_TIME: Final = 5.0


@dataclass
class Checked:
    """How many cases of each kind a check has seen, and the mistakes among them."""

    counts: Counter[str] = field(default_factory=Counter)
    mistakes: list[str] = field(default_factory=list)

    def problems(self, promise: str) -> list[str]:
        examples = "".join(f"\n  {mistake}" for mistake in self.mistakes[:SHOWN])
        return [f"{promise}: broken {len(self.mistakes)} times:{examples}"] if self.mistakes else []


class Insert(NamedTuple):
    """An acknowledged insert of markers."""

    began_at: float
    acknowledged_at: float
    keys: list[int]
    call: Call


def inserts_of(calls: Iterable[Call]) -> list[Insert]:
    return [
        Insert(noted.at, call.ended.at, noted.keys, call)
        for call in calls
        if (noted := call.notes.get(records.INSERTING)) and call.ended is not None and call.end == records.APPLIED
    ]


def _name(call: Call) -> str:
    called = call.called
    return f"{called.action} {call.client}-{called.number} ({called.argument}, on {called.key})"


def fresh_reads(calls: Sequence[Call]) -> Checked:
    """A read of the newest markers must contain those that were acknowledged before it began."""
    acknowledged = {key: insert.acknowledged_at for insert in inserts_of(calls) for key in insert.keys}
    keys = sorted(acknowledged)
    # For each position in `keys`: the key from there on that was acknowledged first.
    earliest = keys.copy()
    for position in reversed(range(len(keys) - 1)):
        earliest[position] = min(earliest[position : position + 2], key=acknowledged.__getitem__)
    checked = Checked()
    for call in calls:
        if call.called.action != "read" or call.ended is None or call.end != records.APPLIED:
            continue
        checked.counts[call.called.argument] += 1
        seen = call.ended.output
        # Keys can commit out of order, so one may be missing between the others as well as above them.
        low = bisect.bisect_left(keys, min(seen)) if len(seen) == NEWEST else 0
        high = bisect.bisect_right(keys, max(seen, default=0))
        missing = [key for key in keys[low:high] if key not in seen] + earliest[high : high + 1]
        if missing:
            key = min(missing, key=acknowledged.__getitem__)
            age = call.called.at - acknowledged[key]
            if age > 0:
                checked.mistakes.append(f"{_name(call)} missed marker {key}, acknowledged {age:.3f} s before it began")
    return checked


def keys_in_order(calls: Sequence[Call], stored: Mapping[int, str]) -> Checked:
    """An insert must get higher keys than all that were acknowledged before it began. `stored`: key -> reference."""
    inserts = sorted(inserts_of(calls), key=lambda insert: insert.acknowledged_at)
    moments = [insert.acknowledged_at for insert in inserts]
    # For each position in `inserts`: the one with the highest key up to there.
    highest = inserts.copy()
    for position in range(1, len(inserts)):
        highest[position] = max(highest[position - 1 : position + 1], key=lambda insert: max(insert.keys))
    checked = Checked()
    for insert in inserts:
        call = insert.call
        checked.counts[call.called.argument] += 1
        if any(stored.get(key, "").partition("+")[0] != call.called.reference for key in insert.keys):
            checked.mistakes.append(f"{_name(call)} was given the keys {insert.keys}, which its rows do not have")
        count = bisect.bisect_left(moments, insert.began_at)
        if count and max((earlier := highest[count - 1]).keys) >= min(insert.keys):
            checked.mistakes.append(
                f"{_name(call)} got key {min(insert.keys)}, but {_name(earlier.call)} had been acknowledged with key "
                f"{max(earlier.keys)} {insert.began_at - earlier.acknowledged_at:.3f} s before it began"
            )
    return checked


def one_holder(calls: Sequence[Call], committed: Container[str], stops: Iterable[tuple[str, float]]) -> Checked:
    """Writers that committed must not overlap between the return of BEGIN IMMEDIATE and the start of COMMIT.

    `committed` has the references whose marker is in the database. `stops` lists (client, moment of its SIGSTOP).
    """
    holders = [call for call in calls if records.LOCKED in call.notes]
    checked = Checked()
    last: Call | None = None
    for call in sorted(holders, key=lambda call: call.notes[records.LOCKED].at):
        if not call.called.reference or not (call.end == records.APPLIED or call.called.reference in committed):
            continue
        checked.counts["committed"] += 1
        began_at, until = call.notes[records.LOCKED].at, _held_until(last) if last else -math.inf
        if last is not None and began_at < until:
            checked.mistakes.append(
                f"{_name(call)} got the lock at {began_at:.3f}, {until - began_at:.3f} s before {_name(last)} began "
                "to commit, and both committed"
            )
        if _held_until(call) > until:
            last = call
    for client, at in stops:
        checked.counts["stopped while holding it"] += any(
            call.client == client and call.notes[records.LOCKED].at < at < _held_until(call) for call in holders
        )
    return checked


def _held_until(call: Call) -> float:
    last = call.notes.get(records.COMMITTING) or call.ended
    return last.at if last is not None else math.inf


def one_advisory_holder(calls: Sequence[Call]) -> Checked:
    """No two connections hold the same session-level advisory lock.

    A connection relies on its lock from the grant until the start of its last statement that succeeded. It may learn
    of the grant late, for example if its process is stopped, so that moment is only known to be within its call.
    """
    checked = Checked()
    last: dict[str, Call] = {}  # by key: the holder that was the last to work
    for call in sorted(
        (each for each in calls if records.LOCKED in each.notes), key=lambda each: each.notes[records.LOCKED].at
    ):
        key, granted_at = call.called.argument, call.notes[records.LOCKED].at
        checked.counts["released" if call.end == records.APPLIED else "lost or killed"] += 1
        holder = last.get(key)
        if holder is not None and granted_at < (until := _worked_until(holder)):
            has_asked_later = call.called.at > holder.notes[records.LOCKED].at
            if has_asked_later or records.WORKING in call.notes:
                checked.mistakes.append(
                    f"{_name(call)} got the lock {until - granted_at:.3f} s before {_name(holder)} worked"
                )
        if holder is None or _worked_until(call) > _worked_until(holder):
            last[key] = call
    return checked


def _worked_until(call: Call) -> float:
    working = call.notes.get(records.WORKING)
    return working.at if working else -math.inf


def lock_errors(calls: Sequence[Call], faults: Sequence[tuple[float, float]]) -> Checked:
    """With locks, a conflict or a lost lock needs a fault. `faults` lists when each began and ended."""
    checked = Checked()
    for call in calls:
        if (ended := call.ended) is None:
            continue
        if ended.error in LOST_SESSIONS and not any(
            began < ended.at and call.called.at < healed + FAILOVER_TIME for began, healed in faults
        ):
            checked.mistakes.append(f"{_name(call)} failed at {ended.at:.3f} without a fault: {ended.message}")
        if call.called.argument not in (IMMEDIATE, READ_COMMITTED):
            continue
        checked.counts[ended.error or "no error"] += 1
        if ended.error in CONFLICTS:
            if not any(began < ended.at and call.called.at < healed for began, healed in faults):
                checked.mistakes.append(f"{_name(call)} conflicted at {ended.at:.3f} without a fault: {ended.message}")
        elif ended.error and call.called.argument == IMMEDIATE and ended.error not in LOCK_ERRORS:
            checked.mistakes.append(f"{_name(call)} failed with {ended.error}: {ended.message}")
    return checked
