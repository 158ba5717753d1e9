"""The leader's lock table, without nodes or time."""

import pytest

from raftlog.runtime import lock_table
from raftlog.runtime.lock_messages import Acquire, Detect, Holder, Reclaim, Release
from raftlog.runtime.lock_modes import CONFLICTS, Lock, Locking, LockMode, LockStatus
from raftlog.runtime.lock_table import Changes, LockTable

GRANTED, STALE, BUSY, DEADLOCK = list(LockStatus)[:4]
X, Y = Lock("item", "x", LockMode.EXCLUSIVE), Lock("item", "y", LockMode.EXCLUSIVE)
SHARED_X = X._replace(mode=LockMode.SHARE)
ADVISORY = Lock("", "key", LockMode.EXCLUSIVE)
WRITES, ALTERS = Lock("item", "", LockMode.ROW_EXCLUSIVE), Lock("item", "", LockMode.ACCESS_EXCLUSIVE)
NODE = ("a", 1)


class Table(LockTable):
    """Owners are named by a letter for their process, and optionally a digit."""

    def do(self, operation, source=NODE):
        self.perform(operation, source)
        return self.answers()

    def answers(self):
        answers = {grant.owner.decode().replace(" ", ""): grant.status for _, grant in self.grants}
        self.grants.clear()
        return answers

    def ask(self, name, *locks, base=99, number=1, **holder):
        return self.do(Acquire(owner(name), number, list(locks), base, True, Holder(name, **holder)))[name]

    def end(self, name):
        return self.do(Release(owner(name), None, cancels=True))

    def detect(self, name, *blocks):
        return self.do(Detect(owner(name), list(blocks)))

    def reclaim(self, name, *locks, valid_for=1.0, is_ending=False, source=NODE):
        return not self.do(Reclaim(owner(name), 1, list(locks), Holder(), valid_for, 0, is_ending), source)


def owner(name):
    return f"{name[0]:16}{name[1:]}".encode()


@pytest.fixture
def table():
    return Table()


def test_conflicts_are_mutual_and_as_many_as_in_postgresql():
    pairs = {(one, other) for one in LockMode for other in LockMode if CONFLICTS[one] >> other & 1}
    assert pairs == {(other, one) for one, other in pairs}
    assert [sum(one is mode for one, _ in pairs) for mode in LockMode] == [1, 2, 4, 5, 5, 6, 7, 8]


def test_waiters_are_served_in_order_and_shared_ones_together(table):
    assert [table.ask("a", WRITES), table.ask("b", ALTERS)] == [GRANTED, BUSY]
    assert [table.ask("c", WRITES), table.ask("d", WRITES)] == [BUSY, BUSY]
    assert table.end("a") == {"b": GRANTED}
    assert table.end("b") == {"c": GRANTED, "d": GRANTED}


def test_a_waiter_that_leaves_lets_those_behind_it_pass(table):
    assert [table.ask("a", WRITES), table.ask("b", ALTERS), table.ask("c", WRITES)] == [GRANTED, BUSY, BUSY]
    assert table.end("b") == {"c": GRANTED}


def test_a_row_is_shared_with_its_holders_even_if_others_wait_for_it(table):
    assert [table.ask("a", SHARED_X), table.ask("b", X), table.ask("c", SHARED_X)] == [GRANTED, BUSY, GRANTED]
    assert [table.end("a"), table.end("c")] == [{}, {"b": GRANTED}]


def test_a_holder_goes_ahead_of_the_waiters_that_it_blocks(table):
    assert [table.ask("a", SHARED_X), table.ask("b", SHARED_X), table.ask("c", X)] == [GRANTED, GRANTED, BUSY]
    assert table.ask("a", X) is BUSY
    assert table.end("b") == {"a": GRANTED}


def test_nothing_is_left_when_all_owners_have_ended(table):
    for name in "abc":
        table.ask(name, ALTERS, X, SHARED_X)
    for name in "bac":
        table.end(name)
    assert not any([table.owners, table._holders, table._queues, table._against_writes])


def test_an_entry_makes_only_conflicting_modes_stale(table):
    table.ask("a", WRITES, SHARED_X)
    table.appended(Locking(owner("a"), 1, True, [], 0, []), 5)
    assert table.ask("b", WRITES, SHARED_X, base=4) is GRANTED
    assert [table.ask("b", X, base=4), table.ask("b", X, base=5), table.ask("b", ALTERS, base=4)] == [
        STALE,
        GRANTED,
        STALE,
    ]


def test_an_entry_does_not_pass_a_waiter_for_its_table_unless_it_may_be_in_a_log(table):
    table.ask("a", WRITES), table.ask("b", ALTERS)
    locking = Locking(owner("c"), 0, False, [WRITES], 99, [])
    assert "earlier requests wait" in table.refusal(locking, "a")
    assert not table.refusal(locking, "a", is_resent=True)


def test_a_repeated_entry_does_not_end_the_locks_of_the_next_transaction(table):
    table.ask("a", X, number=2)
    table.appended(Locking(owner("a"), 1, True, [], 0, []), 5)
    assert table.ask("b", X) is BUSY


def test_a_change_that_is_forgotten_raises_the_floor(monkeypatch):
    monkeypatch.setattr(lock_table, "REMEMBERED", 2)
    changes, rows = Changes(0), [Lock("item", str(number), LockMode.EXCLUSIVE) for number in range(9)]
    for index, row in enumerate(rows, 1):
        changes.note([row], index)
    assert all(changes.last([row]) >= index for index, row in enumerate(rows, 1))
    assert changes.last([X]) == changes.floor == 6


def test_a_schema_change_spares_its_own_process_even_behind_a_waiter(table):
    assert table.ask("a1", ALTERS, ADVISORY, spares=b"session") is GRANTED
    assert table.ask("b", ALTERS) is BUSY
    assert table.ask("a2", WRITES) is GRANTED
    assert table.ask("a3", ADVISORY) is BUSY
    assert not table.command_refusal(b"session")
    assert table.command_refusal(b"another") == "a1 (node a) holds the lock ACCESS EXCLUSIVE on item"


def test_only_an_owner_in_the_cycle_is_a_victim(table):
    table.ask("a", X), table.ask("b", Y), table.ask("a", Y), table.ask("b", X), table.ask("c", X)
    assert table.detect("c") == {}
    assert table.detect("a") == {"a": DEADLOCK}
    assert table.detect("b") == {}
    assert table.end("a") == {"b": GRANTED}


def test_a_wait_in_the_local_database_closes_a_cycle(table):
    table.ask("a", X, backend_pid=7), table.ask("b", X, backend_pid=8)
    assert table.detect("b", 9) == {}
    assert table.detect("b", 7) == {"b": DEADLOCK}


def test_a_cycle_through_a_queue_is_resolved_by_reordering_it(table):
    table.ask("a", WRITES), table.ask("c", Y), table.ask("b", ALTERS), table.ask("c", WRITES), table.ask("a", Y)
    assert table.detect("a") == {"c": GRANTED}


def test_a_new_leader_accepts_recent_claims_before_it_grants_anything(table):
    table.open(rows=False, advisory=False)
    assert table.do(Acquire(owner("b"), 1, [X], 99, True, Holder())) == {}
    assert table.do(Acquire(owner("c"), 1, [ADVISORY], 99, True, Holder())) == {}
    assert table.reclaim("a", X)
    assert not table.reclaim("d", ADVISORY, valid_for=0.0)
    table.open(rows=True, advisory=False)
    assert table.answers() == {"b": BUSY}
    table.open(rows=True, advisory=True)
    assert table.answers() == {"c": GRANTED}


def test_a_late_claim_is_accepted_only_for_rows_that_nobody_has_used(table):
    table.ask("a", X)
    assert not table.reclaim("b", X)
    assert not table.reclaim("b", ADVISORY)
    assert table.reclaim("b", X, Y, is_ending=True)
    assert table.owners[owner("b")].held == {Y}


def test_an_owner_moves_to_the_next_run_of_its_node_with_what_it_still_claims(table):
    table.ask("a", X, ADVISORY)
    assert table.reclaim("a", ADVISORY, valid_for=0.0, source=("a", 2))
    table.end("a")  # a late message of the earlier run
    assert [table.ask("b", X), table.ask("b", ADVISORY)] == [GRANTED, BUSY]
