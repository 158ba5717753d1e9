"""An entry gets the same apply result in any batch as alone."""

import os
import random
import sqlite3
from contextlib import closing, suppress

import pytest
from django.db import IntegrityError, connection

from raftlog.apply.state_machine import Mode
from raftlog.apply.transactions.write_set import FORMAT, HAS_STATEMENTS, Statement, WriteSet, encode_write_set
from raftlog.backends.sqlite3.apply import deferred_keys
from raftlog.raft.consensus.entries import SCHEMA, client_payload
from raftlog.raft.server.ports import APPLIED, FAILED
from tests.apply.log import SESSION, apply_all, dump, empty, opened, value_or_failure
from tests.apply.machines import new_machine
from tests.apply.metadata.test_applied import replicated
from tests.apply.warehouse import commands
from tests.seeds import seeds

SEEDS = int(os.environ.get("RAFTLOG_BATCH_SEEDS", "30"))
LENGTH = 14


def violate_and_repair():
    """From entry 4 on, each entry breaks a foreign key, and the next one would repair it."""
    log = opened()
    log.add(commands.order, item_id=100, quantity=1)  # no such item
    log.add(commands.add_row, table="item", row={"id": 100, "name": "late"})
    log.add(commands.order, item_id=100, quantity=2)  # now there is
    log.add(commands.delete_row, table="item", pk=100)  # fails: the item has an order
    log.add(commands.add_row, table="item", row={"id": 100, "name": "again"})  # fails: the item still exists
    log.add(commands.add_row, table="shelf", row={"id": 1, "code": "a", "above_id": 2})
    log.add(commands.add_row, table="shelf", row={"id": 2, "code": "b", "above_id": 2})  # on itself
    log.add(commands.change_rows, table="item", pk=100, values={"id": 101})
    log.add(commands.change_rows, table="order", pk=6, values={"item_id": 101})
    log.add(commands.add_row, table="shelf", row={"id": 3, "code": "c", "item_name_id": "late"})
    log.add(commands.change_rows, table="item", pk=100, values={"name": "early"})
    return log.payloads


EXPECTED = [
    *("IntegrityError", None, 6, "IntegrityError", "IntegrityError", "IntegrityError", None),
    *("IntegrityError", "IntegrityError", None, "IntegrityError"),
]


def short(outcome):
    end = value_or_failure(outcome)
    return end[1].rpartition(".")[2] if isinstance(end, tuple) else end


@pytest.mark.parametrize("sizes", [(), [1] * 14, [4, 2, 2, 2, 2, 2], [3, 2, 2, 2, 2, 2, 1], [5, 1, 8], [8, 6]], ids=str)
def test_a_violation_that_the_next_entry_repairs_is_a_violation(sqlite, sizes):
    outcomes = apply_all(new_machine("default"), violate_and_repair(), sizes)
    assert [short(outcome) for outcome in outcomes[1:]] == EXPECTED


def random_entries(rng: random.Random) -> list[bytes]:
    """Entries about few rows, so that many break or repair a reference of another one."""
    log = opened()
    for number in range(LENGTH):
        pk, other, name = rng.randint(1, 3), rng.randint(1, 3), rng.choice("ab")
        above = rng.choice([None, other])
        command, arguments = rng.choice(
            [
                (commands.add_row, {"table": "item", "row": {"id": pk, "name": name, "stock": other}}),
                (commands.add_row, {"table": "shelf", "row": {"id": pk, "code": str(number), "above_id": above}}),
                (commands.add_row, {"table": "shelf", "row": {"id": pk, "code": "x", "item_name_id": name}}),
                (commands.order, {"item_id": pk, "quantity": other}),
                (commands.delete_row, {"table": rng.choice(["item", "shelf", "order"]), "pk": pk}),
                (commands.change_rows, {"table": "item", "pk": pk, "values": {"id": other}}),
                (commands.change_rows, {"table": "item", "pk": pk, "values": {"name": name}}),
                (commands.change_rows, {"table": "shelf", "pk": pk, "values": {"id": other, "above_id": above}}),
                (commands.take, {"name": name, "quantity": other}),
                (commands.take_blindly, {"name": name, "quantity": other}),
                (commands.get_or_add, {"name": name}),
                (commands.swallow, {"name": name}),
                *([(commands.replace_item, {"pk": pk, "name": name})] if connection.vendor == "sqlite" else []),
            ]
        )
        log.add(command, **arguments)
        if rng.random() < 0.1:
            log.raw(rng.choice(log.payloads[3:]))
    return log.payloads


def cut(rng: random.Random, length: int) -> list[int]:
    sizes = []
    while sum(sizes) < length:
        sizes.append(rng.choice([1, 1, 2, 3, 5, 8]))
    return sizes


def run(payloads, sizes=(), mode=None):
    empty()
    machine = new_machine("default")
    if mode is not None:
        machine.first_mode = lambda: mode
    outcomes = apply_all(machine, payloads, sizes)
    return [(outcome.key, outcome.status, outcome.index, outcome.result) for outcome in outcomes], dump()


@pytest.mark.seeds
@pytest.mark.parametrize("seeds", [seeds(5, first) for first in range(0, SEEDS, 5)], ids=str)
def test_all_ways_to_cut_a_log_give_the_same_outcomes_and_databases(sqlite, seeds):
    """The oracle runs each entry in a transaction of its own, without triggers. The COMMIT decides the result."""
    for seed in seeds:
        compare_cuts(random.Random(seed))


def compare_cuts(rng):
    payloads = random_entries(rng)
    alone = run(payloads, [1] * len(payloads), Mode.SINGLE)
    assert alone[0]
    for sizes in ((), [1] * len(payloads), cut(rng, len(payloads)), cut(rng, len(payloads))):
        assert run(payloads, sizes) == alone, sizes
    assert run(payloads, (), Mode.GUARDED) == alone


def test_the_oracle_notices_where_nothing_watches(sqlite, monkeypatch):
    """Without the triggers the apply results depend on the batch. So these tests can fail."""
    monkeypatch.setattr(deferred_keys, "watching_triggers", lambda number, key, **_: [])
    whole, _ = run(violate_and_repair())
    alone, _ = run(violate_and_repair(), [1] * 14)
    assert whole != alone


def test_triggers_of_the_project_keep_entries_apart_and_work_as_ever(sqlite):
    """With a trigger in the schema, recursive_triggers stays off, and the commit of a REPLACE decides its result."""
    with connection.cursor() as cursor:
        cursor.execute(
            "CREATE TRIGGER restock AFTER UPDATE ON warehouse_item BEGIN "
            "UPDATE warehouse_item SET stock = stock + 1 WHERE id = NEW.id; END"
        )
    log = opened()
    log.add(commands.add_row, table="item", row={"id": 100, "name": "nail", "stock": 5})
    log.add(commands.order, item_id=100, quantity=2)
    log.add(commands.take_blindly, name="nail", quantity=3)
    log.add(commands.replace_item, pk=200, name="nail")  # deletes item 100, which has an order
    log.add(commands.add_row, table="item", row={"id": 100, "name": "other"})
    whole = run(log.payloads)
    assert whole == run(log.payloads, [1] * len(log.payloads))
    assert whole[1]["warehouse_item"] == [(100, "nail", 3)]
    statuses = [status for _, status, *_ in whole[0][1:]]
    assert statuses == [APPLIED, APPLIED, APPLIED, FAILED, FAILED]


def test_a_command_that_changes_the_schema_is_watched_from_the_next_transaction_on(sqlite):
    log = opened()
    log.add(commands.make_child_table)
    log.add(commands.add_child, item_id=1)
    log.add(commands.add_row, table="item", row={"id": 1, "name": "late"})
    log.add(commands.add_child, item_id=1)
    outcomes = apply_all(new_machine("default"), log.payloads)
    assert [short(outcome) for outcome in outcomes[1:]] == [None, "IntegrityError", None, None]


def test_a_schema_changed_by_another_connection_is_noticed(sqlite):
    machine = new_machine("default")
    log = opened()
    log.add(commands.add_row, table="item", row={"id": 1, "name": "late"})
    apply_all(machine, log.payloads)
    other = sqlite3.connect(connection.settings_dict["NAME"], isolation_level=None)
    other.execute(commands.CHILD_TABLE)
    other.close()
    del log.payloads[:]
    log.add(commands.add_child, item_id=2)
    log.add(commands.add_row, table="item", row={"id": 2, "name": "later"})
    outcomes = apply_all(machine, log.payloads)
    assert [short(outcome) for outcome in outcomes] == ["IntegrityError", None]


def replicated_outcomes(replicated_sqlite, payloads, sizes=(), schema=()):
    """The outcomes of all but the session, and the items after them."""
    with replicated_sqlite():
        for sql in schema:
            commands.run_sql(None, sql=sql)
        with closing(new_machine()) as machine:
            return apply_all(machine, payloads, sizes)[1:], dump()["warehouse_item"]


def test_references_are_watched_after_a_schema_entry_that_changed_nothing(replicated_sqlite):
    log = opened()
    body = encode_write_set(
        WriteSet(FORMAT, 3, HAS_STATEMENTS, [], [Statement("DROP TABLE IF EXISTS missing", [])], [], [])
    )
    log.raw(client_payload(SCHEMA, SESSION, 1, 0, body))
    log.add(commands.order, sequence=2, item_id=6, quantity=1)
    log.add(commands.add_item, name="late")
    outcomes, _ = replicated_outcomes(replicated_sqlite, log.payloads, [4])
    assert [outcome.status for outcome in outcomes] == [APPLIED, FAILED, APPLIED]


def test_a_replace_has_no_say_in_the_next_command_of_its_batch(replicated_sqlite):
    """The schema has a trigger and no foreign key. Its index does not go with the triggers that a REPLACE needs."""
    schema = [f"DROP TABLE warehouse_{name}" for name in ("order", "shelf")]
    schema += [f"CREATE TABLE warehouse_{name} (id integer PRIMARY KEY, a)" for name in ("order", "shelf")]
    schema += ["CREATE UNIQUE INDEX some ON warehouse_shelf (a) WHERE a > 0"]
    schema += ["CREATE TRIGGER own AFTER DELETE ON warehouse_order BEGIN SELECT 1; END"]
    log = opened()
    log.add(commands.replace_item, pk=1, name="nail")
    log.add(commands.run_sql, sql="INSERT INTO warehouse_shelf VALUES (1, 1)")
    outcomes, _ = replicated_outcomes(replicated_sqlite, log.payloads, schema=schema)
    assert [outcome.status for outcome in outcomes] == [APPLIED, APPLIED]


def test_a_command_cannot_end_the_transaction_of_its_batch(tmp_path, django_db_blocker):
    log = opened()
    log.add(commands.add_item, name="before")
    for sql in ("ROLLBACK", "COMMIT"):
        log.add(commands.run_sql, sql=sql)
    with (
        django_db_blocker.unblock(),
        replicated("sqlite", tmp_path) as other,
        closing(new_machine()) as machine,
    ):
        assert [short(outcome) for outcome in apply_all(machine, log.payloads)[1:]] == [4, *["NotReplicable"] * 2]
        assert other.execute("SELECT name FROM warehouse_item").fetchall() == [("before",)]


@pytest.mark.parametrize("sizes", [(), [1] * 6], ids=str)
def test_a_trigger_that_rolls_back_fails_its_command_alone(replicated_sqlite, monkeypatch, sizes):
    def swallow(ctx, *, name):
        with suppress(IntegrityError):
            commands.run_sql(ctx, sql=f"INSERT INTO warehouse_item VALUES (100, '{name}', 0)")

    monkeypatch.setattr(commands.swallow, "function", swallow)
    refuses = "CREATE TRIGGER own BEFORE INSERT ON warehouse_item WHEN NEW.name = 'x' BEGIN SELECT {}; END"
    log = opened()
    log.add(commands.add_item, name="before")
    for command in (commands.add_item, commands.get_or_add, commands.swallow):
        log.add(command, name="x")
    log.add(commands.add_item, name="after")
    outcomes, items = replicated_outcomes(
        replicated_sqlite, log.payloads, sizes, [refuses.format("RAISE(ROLLBACK, 'no x')")]
    )
    assert list(map(value_or_failure, outcomes)) == [4, *[("failed", "django.db.utils.IntegrityError", "no x")] * 3, 8]
    assert items == [(4, "before", 0), (8, "after", 0)]
