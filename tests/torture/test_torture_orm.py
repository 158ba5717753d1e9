"""A torture run checks promises about transactions. It finds each one that a test breaks on purpose."""

import re

import pytest

from raftlog.backends.sqlite3.apply.entry import TransactionEntry
from tests.torture import orm_verify
from tests.torture.recorded import Orm
from tests.torture.records import APPLIED, NOTHING, UNANSWERED, Call, Called, Ended
from tests.torture.sample_database import make_database
from tests.torture.torture_site.mutations import MUTATIONS


def call(number, action, *steps, end=APPLIED, output=None, at=None, took=0.5):
    """A call. Its `steps` are texts: "r account 1=c1-1:90" (read), "w …" (written), "s slot=c1-1,c1-2" (listed)."""
    at = float(number) if at is None else at
    called = Called(number, at, 0, action, "a", None, "" if action == "audit" else f"c1-{number}")
    ended = None if end is None else Ended(number, at + took, end, output, node="a")
    return Call("c1", called, ended, [parsed(step) for step in steps])


def parsed(step):
    kind, _, rest = step.partition(" ")
    key, _, value = rest.partition("=")
    return kind, key, [ref for ref in value.split(",") if ref] if kind == "s" else value or None


def marker(*references):
    return [f"INSERT INTO torture_marker (reference) VALUES ('{reference}')" for reference in references]


def account(number, reference, balance):
    return f"UPDATE torture_account SET reference = '{reference}', balance = {balance} WHERE id = {number}"


TRANSFER = ("r account 1=", "w account 1=c1-1:90", "r account 2=", "w account 2=c1-1:110")
TRANSFERRED = [
    *marker("c1-1"),
    account(number=1, reference="c1-1", balance=90),
    account(number=2, reference="c1-1", balance=110),
]
BOOKED = "INSERT INTO torture_booking (slot, reference) VALUES ('s', '{}')"
NAMED = "INSERT INTO torture_username (name, reference) VALUES ('n', '{}')"
JOB = "INSERT INTO torture_job (id, reference) VALUES ({}, '{}')"

# (calls, statements that make the final rows)
CLEAN = [
    ([call(1, "transfer", *TRANSFER)], TRANSFERRED),
    # Without an answer it may be committed, or not.
    ([call(1, "transfer", *TRANSFER, end=None)], TRANSFERRED),
    ([call(1, "transfer", *TRANSFER, end=UNANSWERED)], []),
    ([call(1, "transfer", *TRANSFER, end=NOTHING, output="conflict")], []),
    ([call(1, "transfer", *TRANSFER), call(2, "audit", "r account 1=c1-1:90")], TRANSFERRED),
    (
        [call(1, "book", "s s=", "w booking c1-1=c1-1"), call(2, "book", "s s=c1-1", "w booking c1-2=c1-2")],
        [*marker("c1-1", "c1-2"), BOOKED.format("c1-1"), BOOKED.format("c1-2")],
    ),
    (
        [
            call(1, "register", "r name n=", "w name n=c1-1", output=["n", "c1-1"]),
            call(2, "register", "r name n=", "w name n=c1-2", output=["n", "c1-1"]),
        ],
        [NAMED.format("c1-1")],
    ),
    (
        [
            call(1, "make_jobs", "w job 1=c1-1", "w job 2=c1-1"),
            call(2, "take_job", "r job 1=c1-1", "w job 1=taken by c1-2"),
        ],
        [*marker("c1-1", "c1-2"), JOB.format(2, "c1-1")],
    ),
    ([call(1, "hit"), call(2, "hit", end=None)], ["UPDATE torture_hit SET count = 2"]),
]

# (calls, statements that make the final rows, the problem that must be told)
BROKEN = [
    ([call(1, "transfer", *TRANSFER)], [], r"1 transactions were acknowledged, but not applied: c1-1 \(transfer a\)"),
    ([call(1, "transfer", *TRANSFER)], [*TRANSFERRED, *marker("c1-1")], "applied more than once"),
    ([call(1, "transfer", *TRANSFER, end=NOTHING)], TRANSFERRED, "answered as without effect"),
    ([], marker("c9-9"), "c9-9, which nobody proposed"),
    ([call(1, "transfer", *TRANSFER)], TRANSFERRED[:2], "12 accounts hold 1190, it should be 1200 in 12"),
    (
        [call(1, "transfer", *TRANSFER)],
        marker("c1-1"),
        r"G-single-realtime: .*(\n.*)*the end read account 1 = its first value, which transfer c1-1 replaced",
    ),
    ([call(1, "transfer", *TRANSFER, end=NOTHING), call(2, "audit", "r account 1=c1-1:90")], [], "G1a: audit 1 read"),
    (
        [call(1, "book", "s s=", "w booking c1-1=c1-1"), call(2, "book", "s s=", "w booking c1-2=c1-2", at=1.2)],
        [*marker("c1-1", "c1-2"), BOOKED.format("c1-1"), BOOKED.format("c1-2")],
        r"G2: .*\n.*book c1-1 read booking c1-2 = its first value, which book c1-2 replaced",
    ),
    (
        [call(1, "draw", "r joint 2=", "r joint 3=", "w joint 2=c1-1:-50")],
        ["UPDATE torture_joint SET balance = -60 WHERE id = 2", *marker("c1-1")],
        "pairs of joint accounts are below zero: pair 1: -10",
    ),
    ([], [BOOKED.format(f"c1-{number}") for number in range(6)], "more than 4 bookings: s: 6"),
    (
        [
            call(1, "register", "r name n=", "w name n=c1-1", output=["n", "c1-1"]),
            call(2, "register", "r name n=", "w name n=c1-2", output=["n", "c1-2"]),
        ],
        [NAMED.format("c1-1")],
        "1 names: n is said to be c1-2's, and is c1-1's",
    ),
    (
        [call(1, "register", "r name n=", "w name n=c1-1", end=NOTHING)],
        [NAMED.format("c1-1")],
        "n is c1-1's, who was told that nothing was done",
    ),
    ([call(1, "make_jobs", "w job 1=c1-1")], marker("c1-1"), "1 jobs were made, never taken, and are gone"),
    (
        [call(1, "make_jobs", "w job 1=c1-1"), call(2, "take_job", "r job 1=c1-1", "w job 1=taken by c1-2")],
        [*marker("c1-1", "c1-2"), JOB.format(1, "c1-1")],
        "1 jobs were taken or never made, and are there",
    ),
    ([call(1, "transfer", *TRANSFER), call(2, "audit", "r account 1=")], TRANSFERRED, "G-single-realtime"),
    ([call(1, "hit"), call(2, "hit", end=None)], [], "counter of hits is at 0; 1 were acknowledged, 1 are of unknown"),
    ([call(1, "hit")], ["UPDATE torture_hit SET count = 2"], "counter of hits is at 2"),
    ([call(1, "audit", "r account 1=", took=61.0)], [], "audit  took 61.0 s"),
]


@pytest.mark.parametrize(("calls", "statements"), CLEAN)
def test_a_run_that_kept_its_promises_passes(tmp_path, calls, statements):
    judgement = orm_verify.judge(calls, make_database(tmp_path / "a.sqlite3", *statements), at=100.0)
    assert judgement.problems == []
    assert judgement.serializable.transactions >= 1


@pytest.mark.parametrize(("calls", "statements", "problem"), BROKEN)
def test_a_broken_promise_is_told(tmp_path, calls, statements, problem):
    judgement = orm_verify.judge(calls, make_database(tmp_path / "a.sqlite3", *statements), at=100.0)
    assert any(re.search(problem, found) for found in judgement.problems), judgement.problems


@pytest.mark.parametrize("name", Orm.mutations)
def test_every_mutation_replaces_the_certification(name, monkeypatch):
    monkeypatch.setattr(TransactionEntry, "certify", TransactionEntry.certify)  # put back afterwards
    monkeypatch.setattr(TransactionEntry, "_old_images", TransactionEntry._old_images)
    before = TransactionEntry.certify
    MUTATIONS[name]()
    assert TransactionEntry.certify is not before


@pytest.mark.parametrize(("statements_at", "too_long"), [([2.0, 40.0], 0), ([2.0], 2)])
def test_an_advisory_lock_may_be_held_for_long_only_while_statements_succeed(statements_at, too_long):
    holder, waiter = (call(number, "advisory", at=1.0, took=70.0) for number in (1, 2))
    holder.noted_at = statements_at
    assert len(orm_verify._too_long([holder, waiter], None)) == too_long
