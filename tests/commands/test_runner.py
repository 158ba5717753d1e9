"""A command before its table fails if the schema comes through the log. Otherwise apply waits for the table."""

import pytest
from django.db import Error as DjangoDatabaseError
from django.db import connection, transaction

from raftlog.apply.failures import lacks_schema
from raftlog.apply.state_machine import DatabaseStateMachine, Mode
from raftlog.commands.decorator import Command
from raftlog.commands.failures import decode_failure
from raftlog.commands.registry import Registry
from raftlog.exceptions import NotMigrated
from raftlog.raft.server.ports import APPLIED, FAILED
from tests.apply.log import apply_all, opened, value_or_failure
from tests.apply.machines import new_machine
from tests.apply.warehouse.models import Item

MISSING = (
    "SELECT 1 FROM no_such_table",
    "SELECT no_such_column FROM warehouse_item",
    "INSERT INTO warehouse_item (no_such_column) VALUES (1)",
    "INSERT INTO no_such_table VALUES (1)",
    "UPDATE warehouse_item SET no_such_column = 1",
)


def add(ctx, *, name: str) -> int:
    return Item.objects.create(id=ctx.index, name=name, stock=0).pk


def add_and_meet(ctx, *, sql: str, swallows: bool) -> str:
    """Writes a row, then names a table or column that is missing."""
    Item.objects.create(id=ctx.index, name=str(ctx.index), stock=0)
    try:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(sql)
    except DjangoDatabaseError:
        if not swallows:
            raise
    return "continued"


ADD, MEET = Command(add, name="add"), Command(add_and_meet, name="meet")


def machine() -> DatabaseStateMachine:
    known = Registry()
    for command in (ADD, MEET):
        known.add(command)
    return new_machine("default", commands=known)


@pytest.mark.parametrize("mode", [None, Mode.GUARDED, Mode.SINGLE], ids=str)
def test_a_failure_of_a_command_is_recorded_and_its_changes_are_undone(replicated_sqlite, mode):
    """The failure is the same in every mode, and later entries are applied."""
    with replicated_sqlite():
        made, log = machine(), opened()
        if mode is not None:
            made.first_mode = lambda: mode
        for swallows in (False, True):
            for sql in MISSING:
                log.add(MEET, sql=sql, swallows=swallows)
        log.add(ADD, name="last")
        *ends, last = apply_all(made, log.payloads)[1:]
        made.close()
        assert [end.status for end in ends] == [FAILED] * 2 * len(MISSING)
        for end in ends:
            error = decode_failure(end.result)
            assert isinstance(error, NotMigrated)
            assert "no_such" in str(error)
        assert (last.status, value_or_failure(last)) == (APPLIED, Item.objects.get().pk)


def test_nodes_whose_batches_fall_differently_agree_on_the_failure(replicated_sqlite):
    """The running hashes of the two nodes are equal."""
    found = []
    for sizes in ((), [1] * 20, [4, 2, 3]):
        with replicated_sqlite():
            made, log = machine(), opened()
            for number in range(4):
                log.add(ADD, name=f"before {number}")
                log.add(MEET, sql=MISSING[number], swallows=False)
            apply_all(made, log.payloads, sizes)
            found.append((made.watch.history.value_at(11), sorted(Item.objects.values_list("name", flat=True))))
            made.close()
    assert found[0] == found[1] == found[2]
    assert found[0][0] is not None


@pytest.mark.parametrize("sql", MISSING)
def test_a_missing_table_or_column_is_recognized(database, sql):
    with pytest.raises(DjangoDatabaseError) as caught, transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(sql)
    assert lacks_schema(caught.value)


@pytest.mark.parametrize("sql", ["SELEC 1", "INSERT INTO warehouse_item (id, name, stock) VALUES (1, NULL, 1)"])
def test_an_error_for_another_reason_is_not_a_missing_table_or_column(database, sql):
    with pytest.raises(DjangoDatabaseError) as caught, transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(sql)
    assert not lacks_schema(caught.value)
