"""The calls of a group share a transaction, and each behaves as if it were alone (rule: commands run once)."""

import time
from contextlib import suppress
from math import inf

import pytest
from django.db import close_old_connections, connection, connections, transaction

from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.apply.transactions.write_set import CallGroup
from raftlog.client.rejections import conflict
from raftlog.commands import failures
from raftlog.commands.running import group
from raftlog.exceptions.database import NotReplicable, PrimaryLost, TransactionConflict, WriteLockLost
from raftlog.raft.consensus.entries import KEY
from raftlog.raft.server.commands.calls import Call
from raftlog.raft.server.ports import APPLIED
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item, Order
from tests.backends import postgresql
from tests.backends.sqlite3.capture.schemas import REVIVE, TREE
from tests.commands.caller import Caller, group_sizes
from tests.marks import POSTGRESQL


def names():
    return list(Item.objects.order_by("name").values_list("name", flat=True))


def between_two_items(caller, command, **arguments):
    """Run a call in one batch with two others, which must succeed. Returns its value, or its exception's name."""
    first, last = (caller.call(commands.get_or_add, name=name) for name in ("a", "z"))
    before, between, after = caller.together(first, caller.call(command, **arguments), last)
    assert (before, after) == (True, True)
    return between


def attempt(leader, *calls, term=1, **options):
    return leader.worker.call(lambda: leader.worker.run(list(calls), term, **options))


def test_waiting_calls_share_an_entry_and_run_in_order_of_arrival(leader, caller):
    commands.add_item.propose(name="nail", stock=3)
    calls = [caller.call(commands.take, name="nail", quantity=1) for _ in range(4)]
    assert caller.together(*calls) == [2, 1, 0, "OutOfStock"]
    assert group_sizes(leader) == [1, 4]


def test_a_group_may_last_as_long_as_it_has_waited_for_the_write_lock(leader, caller, monkeypatch):
    def port_after_a_wait(connection):
        time.sleep(1)
        return connection

    monkeypatch.setattr(group, "GROUP_TIME", 0)
    monkeypatch.setattr(group, "port_of", port_after_a_wait)
    caller.together(*(caller.call(commands.get_or_add, name=name) for name in "ab"))
    assert group_sizes(leader) == [2]


def test_a_group_ends_after_its_time(leader, caller, monkeypatch):
    monkeypatch.setattr(group, "GROUP_TIME", 0)
    monkeypatch.setattr(group, "MAX_GROUP_TIME", 0)
    assert caller.together(*(caller.call(commands.get_or_add, name=name) for name in "abc")) == [True] * 3
    assert group_sizes(leader) == [1, 1, 1]


@pytest.fixture
def only_extensions(leader, monkeypatch):
    """A group has no time of its own, but may be extended for long."""
    monkeypatch.setattr(group, "GROUP_TIME", 0)
    monkeypatch.setattr(group, "MAX_GROUP_TIME", 0)
    monkeypatch.setattr(group, "LONG_GROUP_TIME", 60)


@pytest.mark.usefixtures("only_extensions")
def test_a_group_is_extended_until_the_leader_knows_of_somebody_who_waits(leader, caller):
    answers = iter([True, True, False])
    attempt(
        leader, *(Call(caller.call(commands.get_or_add, name=name)) for name in "abcde"), may_extend=answers.__next__
    )
    assert group_sizes(leader) == [3]


@pytest.mark.usefixtures("only_extensions")
def test_a_group_is_extended_only_up_to_a_limit(leader, caller, monkeypatch):
    monkeypatch.setattr(group, "LONG_GROUP_TIME", 0)
    attempt(leader, *(Call(caller.call(commands.get_or_add, name=name)) for name in "ab"), may_extend=lambda: True)
    assert group_sizes(leader) == [1]


@pytest.mark.usefixtures("only_extensions")
@pytest.mark.parametrize("leader", [POSTGRESQL], indirect=True)
def test_a_group_is_not_extended_while_a_transaction_waits_for_its_row(leader, caller, declare):
    from tests.backends.postgresql.transaction.beside import in_thread, wait_for_lock_wait  # it needs psycopg

    Item.objects.create(name="nail", stock=5)
    updates = []

    # An earlier call locks the row, because a waiter wakes for a moment when the savepoint of that call is released.
    @declare
    def lock_the_row():
        Item.objects.filter(name="nail").update(stock=4)

    @declare
    def block_an_update():
        updates.append(in_thread(Item.objects.filter(name="nail").update, stock=3))
        wait_for_lock_wait()

    calls = caller.call(lock_the_row), caller.call(block_an_update), caller.call(commands.get_or_add, name="z")
    attempt(leader, *map(Call, calls), may_extend=lambda: True)
    assert updates[0].result(60) == 1
    assert group_sizes(leader) == [2]


def test_a_deferred_constraint_fails_its_call_although_the_next_one_would_repair_it(caller):
    order = {"item_id": 77, "quantity": 1}
    item = {"table": "item", "row": {"id": 77, "name": "late"}}
    calls = (
        caller.call(commands.order, **order),
        caller.call(commands.add_row, **item),
        caller.call(commands.order, **order),
    )
    assert caller.together(*calls) == ["IntegrityError", None, Order.objects.get().pk]


def test_a_deferred_constraint_may_be_violated_within_a_call(caller, declare):
    @declare
    def child_first(pk: int):
        commands.order(item_id=pk, quantity=1)
        Item.objects.create(pk=pk, name=str(pk))

    assert caller.together(caller.call(child_first, pk=1), caller.call(child_first, pk=2)) == [None, None]


ENDS = {
    "COMMIT": lambda: connection.cursor().execute("COMMIT"),
    "ROLLBACK": lambda: connection.cursor().execute("ROLLBACK"),
    "commit()": lambda: connection.connection.commit(),
    "rollback()": lambda: connection.connection.rollback(),
    "close()": lambda: connection.close(),
    "close() of the driver": lambda: connection.connection.close(),
    "close_old_connections()": close_old_connections,
    "close_all()": connections.close_all,
}


@pytest.mark.slow
@pytest.mark.parametrize("end", ENDS)
def test_a_call_that_ends_its_transaction_fails_alone(caller, declare, end):
    @declare
    def ends():
        Item.objects.create(name="between")
        ENDS[end]()

    assert between_two_items(caller, ends) is not None
    assert names() == ["a", "z"]


def batches():
    with transaction.atomic():
        Item.objects.create(name="in the generator")
        yield from range(3)


def test_a_call_that_raises_while_its_generator_is_inside_atomic_has_that_exception_as_its_result(caller, declare):
    @declare
    def fails():
        Item.objects.create(name="between")
        rows = batches()
        for row in rows:
            raise KeyError(row)

    assert between_two_items(caller, fails) == "KeyError"
    assert names() == ["a", "z"]


@pytest.mark.slow
@pytest.mark.parametrize("blocks", [1, 3, -1])
@pytest.mark.parametrize("raises", [False, True])
def test_a_call_whose_atomic_blocks_are_unbalanced_fails_alone(leader, caller, declare, blocks, raises):
    @declare
    def unbalanced():
        Item.objects.create(name="between")
        for _ in range(blocks):
            transaction.atomic().__enter__()
        if blocks < 0:
            transaction.atomic().__exit__(None, None, None)
        if raises:
            raise KeyError

    assert between_two_items(caller, unbalanced) == "UnbalancedAtomic"
    Item.objects.create(name="later")
    assert names() == ["a", "later", "z"]


def test_a_call_may_change_the_schema(caller):
    assert between_two_items(caller, commands.run_sql, sql="ALTER TABLE warehouse_shelf RENAME TO rack") is None
    assert commands.run_sql.propose(sql="SELECT count(*) FROM rack") == (0,)


@pytest.mark.parametrize("command", [commands.add_item, commands.get_or_add, commands.swallow], ids=repr)
def test_a_trigger_that_rolls_back_the_transaction_fails_its_call_alone(node, command):
    when = "BEFORE INSERT ON warehouse_item WHEN NEW.name = 'x'"
    commands.run_sql(sql=f"CREATE TRIGGER own {when} BEGIN SELECT RAISE(ROLLBACK, 'no x'); END")
    assert between_two_items(Caller(node), command, name="x").endswith("Error")
    assert names() == ["a", "z"]


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_trigger_that_hosts_cannot_follow_is_refused_to_its_call_alone(node, declare, is_caught):
    """The refusal ends a transaction even if it is caught (rule: virtual tables)."""

    @declare
    def make_trigger():
        with suppress(*[NotReplicable] * is_caught):
            body = "INSERT INTO search VALUES (random())"
            commands.run_sql(sql=f"CREATE TRIGGER fills AFTER INSERT ON warehouse_item BEGIN {body}; END")
        Item.objects.create(name="between")

    commands.run_sql(sql="CREATE VIRTUAL TABLE search USING fts5(words)")
    assert between_two_items(Caller(node), make_trigger) == "NotReplicable"
    assert names() == ["a", "z"]
    assert commands.run_sql(sql="SELECT name FROM sqlite_master WHERE name = 'fills'") is None


def test_a_replace_that_cannot_be_captured_is_refused_to_its_call_alone(node):
    commands.run_sql(sql="CREATE TRIGGER own AFTER DELETE ON warehouse_item BEGIN SELECT 1; END")
    sql = "UPDATE OR REPLACE warehouse_item SET name = 'A'"
    assert between_two_items(Caller(node), commands.run_sql, sql=sql) == "NotReplicable"
    assert names() == ["a", "z"]


def test_a_call_whose_entry_is_always_rejected_fails_alone(node):
    connection.cursor().executescript(TREE + REVIVE)
    assert between_two_items(Caller(node), commands.run_sql, sql="DELETE FROM tree WHERE id = 3") == "NotReplicable"
    assert names() == ["a", "z"]


def fail_commits(monkeypatch, error):
    """Make each group fail after its calls have run, unless they have all failed."""

    def call_group(term, records):
        if any(record.status == APPLIED for record in records):
            raise error
        return CallGroup(term, records)

    monkeypatch.setattr(group, "CallGroup", call_group)


def test_a_call_whose_commit_always_conflicts_fails_after_its_attempts(caller, declare, monkeypatch):
    runs = []
    call = caller.call(declare(lambda: runs.append(1)))
    fail_commits(monkeypatch, TransactionConflict("as told"))
    assert caller.together(call) == ["TransactionConflict"]
    assert len(runs) == group.MAX_ATTEMPTS + 1


@pytest.mark.parametrize(
    "error", [WriteLockLost("lost"), PrimaryLost("lost"), conflict(ApplyResult(ApplyStatus.STALE_GROUP))], ids=repr
)
def test_a_failover_does_not_count_as_an_attempt(leader, caller, monkeypatch, error):
    call = Call(caller.call(commands.add_item, name="nail"), attempts=group.MAX_ATTEMPTS)
    fail_commits(monkeypatch, error)
    report = attempt(leader, call)
    assert report.problem
    assert report.calls == []


def test_a_call_may_fill_a_search_index(node):
    commands.run_sql(sql="CREATE VIRTUAL TABLE search USING fts5(words)")
    assert between_two_items(Caller(node), commands.run_sql, sql="INSERT INTO search VALUES ('green tea')") is None
    assert commands.run_sql(sql="SELECT words FROM search WHERE search MATCH 'tea'") == ("green tea",)


def test_a_pragma_ends_with_its_call(node):
    caller, look = Caller(node), {"sql": "SELECT 'a' LIKE 'A'"}
    calls = caller.call(commands.run_sql, sql="PRAGMA case_sensitive_like = 1"), caller.call(commands.run_sql, **look)
    assert caller.together(*calls)[1] == (1,)


# What the leader's queue hands over


def test_a_resent_call_is_not_run_again_also_after_a_restart(leader, caller, declare):
    runs = []
    call = caller.call(declare(lambda: runs.append(1) or len(runs)))
    assert caller.together(call) == [1]
    leader.restart()
    assert caller.together(call, caller.call(commands.get_or_add, name="nail")) == [1, True]
    assert runs == [1]


def test_a_call_is_not_started_after_its_deadline(leader, caller):
    late, timely = (caller.call(commands.add_item, name=name) for name in ("late", "timely"))
    attempt(leader, Call(late, deadline=0), Call(timely, inf))
    assert names() == ["timely"]


def test_the_failure_of_a_stopped_call_is_committed_without_running_the_call(leader, caller):
    call = caller.call(commands.add_item, name="nail")
    attempt(leader, Call(call, inf, failure=failures.encode_failure(TimeoutError())))
    assert caller.together(call) == ["TimeoutError"]
    assert names() == []


def test_the_calls_of_a_deposed_worker_take_no_effect_and_run_no_hooks(leader, caller, declare):
    if connection.vendor == "postgresql":  # a rejected transaction that is not prepared needs a real node's new epoch
        with postgresql.connect(connection.settings_dict) as raw:
            postgresql.require_prepared_transactions(raw)
    hooks = []

    @declare
    def add():
        Item.objects.create(name="nail")
        transaction.on_commit(lambda: hooks.append(1))

    call = caller.call(add)
    attempt(leader, Call(call, inf), term=7)
    leader.settle()
    assert (names(), hooks, leader.call(lambda: leader.machine.outcomes([call[KEY]]))) == ([], [], [])
    assert caller.together(call) == [None]
    assert (names(), hooks) == (["nail"], [1])
