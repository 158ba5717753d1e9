"""Checks the transactions of a run: its rows must fit together, and a serial order must explain all reads."""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any

from raftlog.backends.sqlite3.apply.versions import Versions
from raftlog.backends.sqlite3.schema.table_schema import Schema
from tests.backends.sqlite3.fingerprints import scan
from tests.checkers import serializability
from tests.checkers.serializability import Read, Status, Step, Transaction, Write
from tests.torture import orm_promises, records
from tests.torture.nemesis import Strike
from tests.torture.orm_client import CONFLICT
from tests.torture.orm_rows import ACCOUNTS, BALANCE, JOINT_BALANCE, PLACES, version_of
from tests.torture.records import Call
from tests.torture.verify import Ledger, ledger_of, open_database

SHOWN = 10  # examples of one kind of mistake

# Seconds within which every call must have ended. A call waits for two write locks and for its proposal, and may ask
# for the outcome. Meanwhile its node, or the holder of a lock, may be paused.
LONGEST_CALL = 60.0


@dataclass
class Judgement:
    """The result for the transactions of one run. `problems` lists the broken promises."""

    ledger: Ledger
    serializable: serializability.CheckResult
    conflicts: int
    longest: float  # seconds, of one call
    problems: list[str] = field(default_factory=list)
    # Promise -> how many cases of each kind were checked.
    checked: dict[str, dict[str, int]] = field(default_factory=dict)


def judge(calls: Sequence[Call], database: Path, at: float, strikes: Sequence[Strike] = ()) -> Judgement:
    """Check the calls against any node's database, when all nodes stand still. `at` is a time after all calls."""
    with open_database(database) as connection:
        final = Final(connection)
    in_ledger = [call for call in calls if call.called.action not in ("hit", "register", "hold")]
    ledger = ledger_of(in_ledger, final.markers(), "transactions")
    transactions = history(calls, final)
    transactions.append(Transaction("the end", final.reads(transactions), began_at=at, ended_at=at))
    result = serializability.check(transactions)
    problems = [*ledger.problems(), *result.problems()]
    for check in (_money, _jobs, _names, _hits, _too_long):
        problems += check(calls, final)
    promises = _promises(calls, final, strikes)
    for promise, checked in promises.items():
        problems += checked.problems(promise)
    counts = {promise: dict(checked.counts.most_common()) for promise, checked in promises.items()}
    ended = [call.ended.at - call.called.at for call in calls if call.ended is not None]
    conflicts = sum(1 for call in calls if call.ended is not None and call.ended.output == CONFLICT)
    return Judgement(ledger, result, conflicts, max(ended, default=0.0), problems, counts)


def _promises(calls: Sequence[Call], final: Final, strikes: Sequence[Strike]) -> dict[str, orm_promises.Checked]:
    stops = [(each.victims[0], each.started_at) for each in strikes if each.kind in ("pause_client", "pause_holder")]
    if any(call.called.action == "advisory" for call in calls):
        holders = orm_promises.one_advisory_holder(calls)
    else:
        holders = orm_promises.one_holder(calls, final.markers(), stops)
    return {
        "fresh reads": orm_promises.fresh_reads(calls),
        "keys in order": orm_promises.keys_in_order(calls, {key: reference for reference, key in final.marker_rows}),
        "one holder of the lock": holders,
        "errors under the lock": orm_promises.lock_errors(calls, [(s.started_at, s.ended_at) for s in strikes]),
    }


class Final:
    """The rows at the end of the run."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        def rows(sql: str) -> list[Any]:
            return connection.execute(sql).fetchall()

        self.marker_rows = rows("SELECT reference, id FROM torture_marker ORDER BY id")
        self.accounts = rows("SELECT id, reference, balance FROM torture_account")
        self.joints = rows("SELECT id, reference, balance, pair FROM torture_joint")
        self.bookings = rows("SELECT slot, reference FROM torture_booking")
        self.names: dict[str, str] = dict(rows("SELECT name, reference FROM torture_username"))
        self.jobs: dict[int, str] = dict(rows("SELECT id, reference FROM torture_job"))
        self.hits: int = rows("SELECT count FROM torture_hit")[0][0]

    def markers(self) -> dict[str, list[int]]:
        found: dict[str, list[int]] = defaultdict(list)
        for reference, number in self.marker_rows:
            if "+" not in reference:  # the further rows of a bulk_create()
                found[reference].append(number)
        return found

    def reads(self, transactions: Iterable[Transaction]) -> list[Step]:
        """The final rows as the reads of a last transaction."""
        steps: list[Step] = []
        for pk, reference, balance in self.accounts:
            steps.append(Read(f"account {pk}", version_of(reference, balance, BALANCE)))
        for pk, reference, balance, _ in self.joints:
            steps.append(Read(f"joint {pk}", version_of(reference, balance, JOINT_BALANCE)))
        bookings = {f"booking {reference}": reference for _, reference in self.bookings}
        names = {f"name {name}": reference for name, reference in self.names.items()}
        written = {step.key for transaction in transactions for step in transaction.steps if isinstance(step, Write)}
        for found, kind in ((bookings, "booking "), (names, "name ")):
            keys = found.keys() | {key for key in written if key.startswith(kind)}
            steps += [Read(key, found.get(key)) for key in sorted(keys)]
        return steps


# The history


def history(calls: Sequence[Call], final: Final) -> list[Transaction]:
    """All calls as transactions. A call with an unknown outcome has taken effect if its marker is there."""
    committed = final.markers().keys() | set(final.names.values())
    bookings: dict[str, list[str]] = defaultdict(list)
    for call in calls:
        if call.called.action == "book" and (slot := _booked(call)):
            bookings[slot].append(call.called.reference)
    found = []
    for number, call in enumerate(calls):
        steps = _steps(call, bookings)
        if steps:
            found.append(_transaction(number, call, steps, committed))
    return found


def _transaction(number: int, call: Call, steps: list[Step], committed: Iterable[str]) -> Transaction:
    called = call.called
    is_committed = called.reference in committed or call.end == records.APPLIED
    status = Status.COMMITTED if is_committed else Status.ABORTED
    name = f"{called.action} {called.reference or number}"
    ended_at = call.ended.at if call.ended is not None and call.end == records.APPLIED else float("inf")
    return Transaction(name, steps, status, called.at, ended_at)


def _booked(call: Call) -> str:
    """The slot of a booking, or "" if the slot was full."""
    is_made = any(step[0] == "w" for step in call.steps)
    return next((step[1] for step in call.steps if step[0] == "s"), "") if is_made else ""


def _steps(call: Call, bookings: Mapping[str, list[str]]) -> list[Step]:
    steps: list[Step] = []
    for kind, key, value in call.steps:
        if kind == "w":
            steps.append(Write(key, value))
        elif kind == "r":
            steps.append(Read(key, value))
        else:  # the transaction has listed a slot, which had exactly these bookings
            there = set(value)
            listed = sorted(there.union(bookings[key])) if key in bookings else sorted(there)
            steps += [Read(f"booking {reference}", reference if reference in there else None) for reference in listed]
    if call.called.action == "register" and call.end == records.APPLIED and call.ended is not None:
        name, reference = call.ended.output or [None, call.called.reference]
        if reference != call.called.reference:
            return [Read(f"name {name}", reference)]
    return steps


# Rules that the final rows must keep


def _money(calls: Sequence[Call], final: Final) -> list[str]:
    found = []
    total = sum(balance for _, _, balance in final.accounts)
    if (len(final.accounts), total) != (ACCOUNTS, ACCOUNTS * BALANCE):
        found.append(
            f"at the end {len(final.accounts)} accounts hold {total}, it should be {ACCOUNTS * BALANCE} in {ACCOUNTS}"
        )
    if below := [f"account {pk}: {balance}" for pk, _, balance in final.accounts if balance < 0]:
        found.append(f"at the end accounts are below zero: {', '.join(below)}")
    pairs: dict[int, int] = defaultdict(int)
    for _, _, balance, pair in final.joints:
        pairs[pair] += balance
    if poor := [f"pair {pair}: {balance}" for pair, balance in pairs.items() if balance < 0]:
        found.append(f"at the end pairs of joint accounts are below zero: {', '.join(poor)}")
    slots: dict[str, int] = defaultdict(int)
    for slot, _ in final.bookings:
        slots[slot] += 1
    if full := [f"{slot}: {count}" for slot, count in slots.items() if count > PLACES]:
        found.append(f"more than {PLACES} bookings: {', '.join(full[:SHOWN])}")
    return found


def _jobs(calls: Sequence[Call], final: Final) -> list[str]:
    """The table must have exactly the jobs that were made and not taken."""
    committed = final.markers()
    made: dict[int, str] = {}
    taken: set[int] = set()
    for call in calls:
        if call.called.reference in committed and call.called.action in ("make_jobs", "take_job"):
            numbers = [int(key.removeprefix("job ")) for kind, key, _ in call.steps if kind == "w"]
            if call.called.action == "take_job":
                taken.update(numbers)
            else:
                made.update(dict.fromkeys(numbers, call.called.reference))
    expected = {number: reference for number, reference in made.items() if number not in taken}
    lost, unwanted = expected.items() - final.jobs.items(), final.jobs.items() - expected.items()
    found = []
    if lost:
        found.append(f"{len(lost)} jobs were made, never taken, and are gone: {sorted(lost)[:SHOWN]}")
    if unwanted:
        found.append(f"{len(unwanted)} jobs were taken or never made, and are there: {sorted(unwanted)[:SHOWN]}")
    return found


def _names(calls: Sequence[Call], final: Final) -> list[str]:
    """Every caller must have got the true owner of a name."""
    wrong = []
    nothing = {call.called.reference for call in calls if call.end == records.NOTHING}
    for call in calls:
        if call.called.action == "register" and call.ended is not None and call.ended.output not in (None, CONFLICT):
            name, reference = call.ended.output
            if final.names.get(name) != reference:
                wrong.append(f"{name} is said to be {reference}'s, and is {final.names.get(name)}'s")
    wrong += [
        f"{name} is {reference}'s, who was told that nothing was done"
        for name, reference in final.names.items()
        if reference in nothing
    ]
    return [f"{len(wrong)} names: {'; '.join(wrong[:SHOWN])}"] if wrong else []


def _hits(calls: Sequence[Call], final: Final) -> list[str]:
    """Each acknowledged call must count once. A call with an unknown outcome may count once, or not at all."""
    ends = [call.end for call in calls if call.called.action == "hit"]
    least = ends.count(records.APPLIED)
    most = least + ends.count(records.UNANSWERED)
    if least <= final.hits <= most:
        return []
    return [f"the counter of hits is at {final.hits}; {least} were acknowledged, {most - least} are of unknown outcome"]


def _too_long(calls: Sequence[Call], final: Final) -> list[str]:
    return [
        f"{call.called.action} {call.called.reference} took {call.ended.at - call.called.at:.1f} s"
        for call in calls
        if call.ended is not None and call.ended.at - call.called.at > LONGEST_CALL
        if not _has_advanced(call, call.ended.at, calls)
    ]


def _has_advanced(call: Call, ended_at: float, calls: Sequence[Call]) -> bool:
    """The holder of an advisory lock runs up to a hundred statements, so the limit applies to each of them.

    A call that waits for the lock advances with the holders before it.
    """
    called = call.called
    if called.action != "advisory":
        return False
    granted_at = min(call.noted_at, default=ended_at)
    rivals = [each for each in calls if (each.called.action, each.called.argument) == (called.action, called.argument)]
    before_grant = [at for each in rivals for at in each.noted_at if called.at < at < granted_at]
    steps = sorted([called.at, *before_grant, *call.noted_at, ended_at])
    return all(later - earlier <= LONGEST_CALL for earlier, later in pairwise(steps))


# Databases


def compare_fingerprints(databases: Mapping[str, Path]) -> list[str]:
    """The sums of all rows are identical on all nodes, and match the sums that the nodes keep."""
    found = []
    scanned = {}
    for name, path in databases.items():
        with open_database(path) as connection:
            scanned[name] = scan(connection, Schema(connection))
            versions = Versions(connection).tables()
        kept = {table: version.fingerprint for table, version in versions.items() if not version.unhashed}
        wrong = sorted(table for table, sum_ in kept.items() if scanned[name].get(table, sum_) != sum_)
        if wrong:
            found.append(f"{name} keeps other fingerprints than its rows have, of {', '.join(wrong)}")
    first, *others = scanned
    for name in others:
        tables = [table for table in scanned[first] if scanned[first][table] != scanned[name].get(table)]
        if tables:
            found.append(f"{first} and {name} differ in their rows of {', '.join(tables)}")
    return found
