"""A command cannot end the transaction of its batch. It fails alone, and the entries around it are applied."""

from contextlib import closing, suppress

import pytest
from django.db import close_old_connections, connection, connections
from django.db.transaction import TransactionManagementError

from raftlog.apply.connection import ENDS_BATCH
from raftlog.commands.decorator import Command
from raftlog.commands.registry import Registry
from raftlog.exceptions.database import NotReplicable
from tests.apply.log import apply_all, opened, value_or_failure
from tests.apply.machines import new_machine
from tests.apply.metadata.test_applied import replicated
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item

REFUSED = ("failed", "raftlog.exceptions.database.NotReplicable")
ENDED = ("failed", "django.db.transaction.TransactionManagementError", ENDS_BATCH)
TRIGGER = "CREATE TRIGGER fills AFTER INSERT ON warehouse_item BEGIN INSERT INTO search VALUES (random()); END"


def between_two_items(function):
    """Apply the function in one batch with two other commands. Returns its value or failure."""
    known, log = Registry(), opened()
    known.add(command := Command(function, name="between"))
    known.add(commands.add_item)
    log.add(commands.add_item, name="before")
    log.add(command)
    log.add(commands.add_item, name="after")
    with closing(new_machine(commands=known)) as machine:
        machine.stop()  # so apply raises where it would try again for ever
        before, between, after = map(value_or_failure, apply_all(machine, log.payloads)[1:])
    assert (before, after) == (4, 6)
    return between


def names(other):
    return [name for (name,) in other.execute("SELECT name FROM warehouse_item ORDER BY id").fetchall()]


@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_command_that_ends_the_drivers_transaction_fails(end, tmp_path, django_db_blocker):
    def ends(ctx):
        Item.objects.create(id=ctx.index, name="between")
        getattr(connection.connection, end)()

    with django_db_blocker.unblock(), replicated("sqlite", tmp_path) as other:
        assert between_two_items(ends)[:2] == REFUSED
        assert names(other) == ["before", "after"]


@pytest.mark.parametrize("is_caught", [False, True])
def test_a_trigger_that_hosts_cannot_follow_is_refused_to_its_command_alone(is_caught, tmp_path, django_db_blocker):
    """Rule: virtual tables."""

    def makes_trigger(ctx):
        with connection.cursor() as cursor, suppress(*[NotReplicable] * is_caught):
            cursor.execute(TRIGGER)
        Item.objects.create(id=ctx.index, name="between")
        return ["continued"]

    with django_db_blocker.unblock(), replicated("sqlite", tmp_path) as other:
        other.execute("CREATE VIRTUAL TABLE search USING fts5(words)")
        assert between_two_items(makes_trigger)[:2] == (["continued"] if is_caught else REFUSED)
        assert names(other) == (["before", "between", "after"] if is_caught else ["before", "after"])
        assert other.execute("SELECT name FROM sqlite_master WHERE name = 'fills'").fetchall() == []


def test_a_command_that_closes_the_connection_fails(tmp_path, django_db_blocker):
    def closes(ctx):
        Item.objects.create(id=ctx.index, name="between")
        for close in (connection.close, close_old_connections, connections.close_all):
            with pytest.raises(TransactionManagementError):
                close()
        connection.connection.close()

    with django_db_blocker.unblock(), replicated("sqlite", tmp_path) as other:
        assert between_two_items(closes) == ENDED
        assert names(other) == ["before", "after"]
