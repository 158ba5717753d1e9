"""What a command may do on PostgreSQL, where it is a transaction of its own (rule: queued commands)."""

from contextlib import closing, nullcontext
from itertools import takewhile

import pytest
from django.db import IntegrityError, close_old_connections, connection, connections, transaction

from raftlog.apply.batch import Entry
from raftlog.apply.metadata.tables import IdempotencyKey
from raftlog.backends.postgresql.primary.command_runner import run_queued
from raftlog.commands import idempotency
from raftlog.commands.decorator import Command
from raftlog.commands.registry import Registry
from raftlog.exceptions import ApplyStopped, CommandFailed, IdempotencyKeyReused
from raftlog.raft.consensus.entries import COMMAND
from tests.apply.log import START, LogWriter, value_or_failure
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import MODELS, Item
from tests.backends import postgresql
from tests.client.one_node import one_node


@pytest.fixture
def known():
    made = Registry()
    for command in (
        commands.add_item,
        commands.add_item_as,
        commands.run_sql,
        commands.take,
        commands.order,
        commands.swallow,
        commands.fail,
    ):
        made.add(command)
    return made


@pytest.fixture
def node(known, django_db_blocker):
    with django_db_blocker.unblock(), one_node(postgresql.settings(0), *MODELS, IdempotencyKey, commands=known) as made:
        yield made


@pytest.fixture
def other(node):
    with postgresql.connect(connection.settings_dict) as made:
        yield made


@pytest.fixture
def propose(known, node):
    def as_command(function):
        known.add(command := Command(function, name="own"))
        try:
            return command.propose()
        finally:
            node.settle()

    return as_command


def names(other):
    return [name for (name,) in other.execute("SELECT name FROM warehouse_item ORDER BY id")]


def logged_errors(caplog):
    return [type(record.exc_info[1]).__name__ for record in caplog.records if record.exc_info]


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


@pytest.mark.parametrize("end", ENDS)
def test_a_command_that_ends_its_transaction_fails_alone(propose, other, end):
    def ends(ctx):
        Item.objects.create(name="between")
        ENDS[end]()

    commands.add_item.propose(name="before")
    with pytest.raises(Exception, match=r"COMMIT (and|or) ROLLBACK"):
        propose(ends)
    commands.add_item.propose(name="after")
    assert names(other) == ["before", "after"]


def test_hooks_and_effects_may_read_rows_and_change_none(propose, other, caplog):
    seen = []

    def mark(block):
        with block():
            seen.append(Item.objects.get().stock)
        with block():
            Item.objects.update(stock=1)

    def effects(ctx):
        Item.objects.create(name="nail")
        transaction.on_commit(lambda: mark(transaction.atomic))
        ctx.on_leader(lambda: mark(nullcontext))

    propose(effects)
    assert other.execute("SELECT stock FROM warehouse_item").fetchall() == [(0,)]
    assert seen == [0, 0]
    assert logged_errors(caplog) == ["NotReplicable"] * 2


def test_hooks_and_effects_change_no_schema(propose, caplog):
    def effects(ctx):
        transaction.on_commit(lambda: connection.cursor().execute("DROP TABLE warehouse_shelf"))
        ctx.on_leader(lambda: connection.cursor().execute("CREATE TABLE made (id integer PRIMARY KEY)"))

    propose(effects)
    assert {"made", "warehouse_shelf"} & {*connection.introspection.table_names()} == {"warehouse_shelf"}
    assert logged_errors(caplog) == ["NotReplicable"] * 2


def test_a_command_under_another_role_gets_an_auto_increment_key_and_keeps_its_role(other):
    other.execute("GRANT USAGE ON SCHEMA public TO pg_monitor; GRANT ALL ON warehouse_item TO pg_monitor")
    assert commands.add_item_as.propose(role="pg_monitor") == [1, "pg_monitor"]


def test_a_local_role_ends_with_its_command(node):
    commands.run_sql.propose(sql="SET LOCAL ROLE pg_monitor")
    assert commands.run_sql.propose(sql="SELECT current_setting('role')") == ("none",)


def test_a_command_may_change_the_schema(other):
    commands.run_sql.propose(sql="ALTER TABLE warehouse_shelf RENAME TO rack")
    assert commands.run_sql.propose(sql="SELECT count(*) FROM rack") == (0,)


def test_equal_notifications_are_merged_only_within_a_command(other):
    other.execute("LISTEN work")
    for _ in range(2):
        commands.run_sql.propose(sql="SELECT pg_notify('work', 'd'), pg_notify('work', 'd')")
    with pytest.raises(Exception, match="cannot rewrite"):
        commands.run_sql.propose(sql="DO $$ BEGIN EXECUTE 'NOT' || 'IFY work, ''e'''; END $$")
    other.execute("NOTIFY work, '.'")
    with closing(other.notifies(timeout=60)) as received:
        assert "".join(takewhile(".".__ne__, (each.payload for each in received))) == "dd"


def test_a_failed_command_changes_nothing_and_its_caller_gets_the_failure(other):
    commands.add_item.propose(name="nail", stock=5)
    with pytest.raises(commands.OutOfStock):
        commands.take.propose(name="nail", quantity=9)
    with pytest.raises(IntegrityError):
        commands.add_item.propose(name="nail")
    with pytest.raises(IntegrityError, match="foreign key"):  # it is deferred, so only the commit finds it
        commands.order.propose(item_id=77, quantity=1)
    with pytest.raises(CommandFailed, match="ValueError"):
        commands.fail.propose(kind="value")
    with pytest.raises(CommandFailed, match="TransactionManagementError"):
        commands.swallow.propose(name="nail")
    assert other.execute("SELECT name, stock FROM warehouse_item").fetchall() == [("nail", 5)]
    assert not other.execute("SELECT FROM warehouse_order UNION ALL SELECT FROM raftlog_commands").rowcount


@pytest.mark.parametrize(
    ("command", "arguments", "match"),
    [
        (commands.fail, {"kind": "memory"}, "entry 99, command 'warehouse.fail': MemoryError"),
        (commands.get_or_add, {"name": "nail"}, "entry 99 .* which this node does not know"),
    ],
    ids=["an error of this node", "an unknown command"],
)
def test_a_command_that_only_this_node_cannot_run_gets_no_result(known, node, other, command, arguments, match):
    applied = node.machine.last_applied
    with pytest.raises(ApplyStopped, match=match):
        run_queued(connections["default"], Entry(99, 1, START, LogWriter().add(command, **arguments)), known)
    assert (node.machine.last_applied, names(other)) == (applied, [])


def test_a_command_is_applied_once_although_its_entry_is_repeated_after_a_restart(node, other):
    commands.add_item.propose(name="nail", stock=5)
    assert commands.take.propose(name="nail", quantity=1) == 4
    payload = [each for each in node.proposed if each[0] == COMMAND][-1]
    node.restart()
    outcomes = []
    node.propose([payload], 10, outcomes.extend)
    node.settle()
    assert [value_or_failure(outcome) for outcome in outcomes] == [4]
    assert other.execute("SELECT stock FROM warehouse_item").fetchall() == [(4,)]


def take(key, quantity=1):
    return commands.take.with_options(idempotency_key=key).propose(name="nail", quantity=quantity)


def test_an_idempotency_key_counts_until_it_expires_by_log_time(node):
    commands.add_item.propose(name="nail", stock=100)
    assert [take("k"), take("k")] == [99, 99]
    with pytest.raises(IdempotencyKeyReused):
        take("k", quantity=2)
    node.log_time += idempotency.KEY_TTL + 1
    assert [take("k"), take("k")] == [98, 98]
    assert IdempotencyKey.objects.get().log_time == node.log_time


def test_idempotency_keys_that_have_expired_or_are_too_many_are_removed(node, monkeypatch):
    monkeypatch.setattr(idempotency, "FORGET_EVERY", 1)
    monkeypatch.setattr(idempotency, "MAX_KEYS", 3)
    commands.add_item.propose(name="nail", stock=100)
    for key in "abcde":
        node.log_time += 1
        take(key)
    assert sorted(IdempotencyKey.objects.values_list("key", flat=True)) == ["c", "d", "e"]
    node.log_time += idempotency.KEY_TTL + 1
    take("f")
    assert IdempotencyKey.objects.get().key == "f"
