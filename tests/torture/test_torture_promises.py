"""Hand-made histories that keep or break the promises of one database, as a torture run judges them."""

import pytest

from tests.torture import orm_promises, orm_rows, orm_verify
from tests.torture.nemesis import Strike
from tests.torture.records import APPLIED, COMMITTING, INSERTING, LOCKED, NOTHING, WORKING, Call, Called, Ended, Noted
from tests.torture.sample_database import make_database


def call(number, action, way, began, ended, *, notes=(), **end):
    called = Called(number, began, 0, action, "a", way, "" if action == "read" else f"c1-{number}")
    end.setdefault("end", NOTHING if "error" in end else APPLIED)
    return Call("c1", called, Ended(number, ended, **end), notes={note.what: note for note in notes})


def insert(key, began, ended):
    return call(key, "insert", orm_rows.CREATE, began, ended, notes=[Noted(key, INSERTING, began, [key])])


def read(keys, began, way=orm_rows.AFTER_CLEANUP):
    return call(90, "read", way, began, began + 5, output=list(keys))


def hold(number, locked, committing, **end):
    notes = [Noted(number, LOCKED, locked), Noted(number, COMMITTING, committing)]
    return call(number, "hold", orm_rows.IMMEDIATE, locked - 1, committing + 1, notes=notes, **end)


@pytest.fixture
def judge(tmp_path):
    def judge(calls, strikes=(), shift=0):
        keys = [each.called.number for each in calls if each.called.action == "insert"]
        rows = [f"INSERT INTO torture_marker VALUES ({key + shift}, 'c1-{key}')" for key in keys]
        return orm_verify.judge(calls, make_database(tmp_path / "a.sqlite3", *rows), 100.0, strikes)

    return judge


MANY = [insert(key, 1, 2) for key in range(1, 26)]
KEPT = [
    [insert(1, 1, 2), read([], 1.9)],
    [insert(1, 1, 2), read([], 1.9, orm_rows.IN_A_LOOP)],
    [*MANY, read(range(6, 26), 3)],
    [insert(2, 1, 3), insert(1, 2, 4)],
    [hold(1, 1, 2), hold(2, 2.1, 3)],
    [hold(1, 1, 5, error="TransactionNotProposed"), hold(2, 2, 3)],
]
BROKEN = [
    ([insert(1, 1, 2), read([], 2.1)], "fresh reads", "missed marker 1, acknowledged 0.100 s before"),
    ([insert(1, 1, 2), read([], 2.1, orm_rows.IN_A_LOOP)], "fresh reads", "acknowledged 0.100 s before"),
    ([insert(1, 1, 9), insert(2, 1, 2), read([], 3)], "fresh reads", "missed marker 2"),
    ([*MANY, read([5, *range(7, 26)], 3)], "fresh reads", "missed marker 6"),
    ([insert(3, 1, 2), insert(1, 1, 3), insert(2, 4, 5)], "keys in order", "got key 2, but insert c1-3"),
    ([hold(1, 1, 5), hold(2, 2, 3)], "one holder of the lock", "3.000 s before hold c1-1"),
    ([hold(1, 1, 9), hold(2, 2, 3), hold(3, 4, 5)], "one holder of the lock", "broken 2 times"),
    ([hold(1, 1, 2, error="TransactionConflict")], "errors under the lock", "without a fault"),
    ([hold(1, 1, 2, error="WriteLockLost")], "errors under the lock", "without a fault"),
    ([hold(1, 1, 2, error="ReadNotConfirmed")], "errors under the lock", "failed with ReadNotConfirmed"),
]


@pytest.mark.parametrize("calls", KEPT)
def test_a_history_that_keeps_the_promises_passes(judge, calls):
    assert judge(calls).problems == []


@pytest.mark.parametrize(("calls", "promise", "words"), BROKEN)
def test_a_broken_promise_is_reported(judge, calls, promise, words):
    (problem,) = judge(calls).problems
    assert problem.startswith(promise)
    assert words in problem


def test_a_row_must_have_the_key_that_its_insert_returned(judge):
    (problem,) = judge([insert(1, 1, 2)], shift=1).problems
    assert "was given the keys [1], which its rows do not have" in problem


@pytest.mark.parametrize(("began", "ended", "is_excused"), [(1, 2, False), (1, 10, True), (13, 14, False)])
def test_only_a_fault_at_the_time_excuses_a_conflict(judge, began, ended, is_excused):
    strike = Strike("isolate", ("a",), began, ended, ended_at=ended)
    assert (judge([hold(1, 10, 11, error="TransactionConflict")], [strike]).problems == []) == is_excused


def test_the_cases_are_counted(judge):
    stops = [Strike("pause_holder", (client,), at, 9, ended_at=9) for client, at in (("c1", 4), ("c1", 8), ("c2", 4))]
    calls = [insert(1, 1, 2), read([1], 3), hold(2, 3, 5, error="WriteLockLost"), hold(3, 6, 7)]
    assert judge(calls, stops).checked == {
        "fresh reads": {"close_old_connections()": 1},
        "keys in order": {"create()": 1},
        "one holder of the lock": {"committed": 1, "stopped while holding it": 1},
        "errors under the lock": {"WriteLockLost": 1, "no error": 1},
    }


@pytest.mark.parametrize(("key", "granted_at", "mistakes"), [("first", 2.9, 1), ("first", 3.1, 0), ("second", 2.9, 0)])
def test_an_advisory_lock_is_not_granted_while_its_holder_can_still_work(key, granted_at, mistakes):
    holder = call(1, "advisory", "first", 0, 9, notes=[Noted(1, LOCKED, 1), Noted(1, WORKING, 3)])
    other = call(2, "advisory", key, 2, 9, notes=[Noted(2, LOCKED, granted_at)])
    assert len(orm_promises.one_advisory_holder([holder, other]).mistakes) == mistakes


def advisory(number, asked_at, granted_at, worked_at=None, **end):
    notes = [Noted(number, LOCKED, granted_at), *([Noted(number, WORKING, worked_at)] if worked_at else [])]
    return call(number, "advisory", "first", asked_at, 20, notes=notes, **end)


@pytest.mark.parametrize(
    ("calls", "mistakes"),
    [
        pytest.param([advisory(1, 0, 1, 9), advisory(2, 4, 5, 6)], 1, id="works on after a failover"),
        pytest.param([advisory(1, 0, 1, 9), advisory(2, 4, 5)], 1, id="granted meanwhile"),
        pytest.param([advisory(1, 0, 1, 9), advisory(2, 2, 3, 4), advisory(3, 5, 6, 7)], 2, id="two others"),
        pytest.param([advisory(1, 0, 1, 4), advisory(2, 2, 5, 6)], 0, id="fails after a failover"),
        pytest.param([advisory(1, 0, 6), advisory(2, 4, 5, 9)], 0, id="learns late of a lock that it has lost"),
        pytest.param([advisory(1, 0, 6, 7), advisory(2, 4, 5, 9)], 1, id="and works with it"),
    ],
)
def test_a_holder_must_not_use_its_connection_while_another_has_the_lock(calls, mistakes):
    assert len(orm_promises.one_advisory_holder(calls).mistakes) == mistakes


def test_two_holders_of_an_advisory_lock_are_a_violation_of_the_run(judge):
    (problem,) = judge([advisory(1, 0, 1, 9, error="NotProposed"), advisory(2, 4, 5, 6, error="NotProposed")]).problems
    assert problem.startswith("one holder of the lock")
