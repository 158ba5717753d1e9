"""Transactions, schema changes and commands become entries of one log, and all change the same database.

The tests use one real state machine, without Raft.
"""

import sqlite3
import threading
from unittest.mock import Mock

import pytest
from django.db import IntegrityError, connections, models, transaction

from raftlog import retry_on_conflict
from raftlog.backends.sqlite3.apply.versions import Versions
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.client.effects import Effects
from raftlog.client.node_log import NodeLog, log_for
from raftlog.client.read_rounds import current_rounds
from raftlog.commands.decorator import command
from raftlog.exceptions.database import (
    DatabaseMissing,
    ReadNotConfirmed,
    TransactionConflict,
    TransactionNotProposed,
    TransactionOutcomeUnknown,
)
from tests.backends.conftest import SCHEMA
from tests.backends.sqlite3.fingerprints import scan
from tests.client.one_node import one_node, sqlite_settings


class Good(models.Model):
    name = models.CharField(max_length=20, unique=True)
    stock = models.IntegerField(default=0)

    class Meta:
        app_label = "tests_backends"
        db_table = "good"

    def __str__(self):
        return self.name


class Order(models.Model):
    good = models.ForeignKey(Good, models.CASCADE)

    class Meta:
        app_label = "tests_backends"
        db_table = "good_order"

    def __str__(self):
        return f"order {self.pk}"


@command
def restock_good(*, name: str, amount: int) -> int:
    good, _ = Good.objects.get_or_create(name=name)
    good.stock += amount
    good.save()
    return good.stock


@pytest.fixture
def node(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), one_node(sqlite_settings(tmp_path), Good, Order) as made:
        yield made


def assert_fingerprints(node):
    """The fingerprints that the node keeps are those of the rows in the file."""
    node.settle()
    raw = sqlite3.connect(connections["default"].settings_dict["NAME"])
    found = scan(raw, Schema(raw))
    versions = Versions(raw).tables()
    assert [name for name, total in found.items() if versions[name].remainder(total).is_edit] == []
    assert Versions(raw).positions().applied == node.machine.last_applied
    raw.close()


def test_each_orm_write_becomes_an_entry(node):
    before = node.machine.last_applied
    good = Good.objects.create(name="ale", stock=3)
    assert node.machine.last_applied == before + 1
    Good.objects.filter(pk=good.pk).update(stock=models.F("stock") + 1)
    with transaction.atomic():
        order = Order.objects.create(good=good)
        Good.objects.create(name="beer")
    assert Good.objects.get(pk=good.pk).stock == 4
    assert Order.objects.get().pk == order.pk
    with transaction.atomic():
        Order.objects.all().delete()
        good.delete()
    assert list(Good.objects.values_list("name", flat=True)) == ["beer"]
    assert Order.objects.count() == 0
    assert_fingerprints(node)


def test_a_refused_write_raises_djangos_own_error(node):
    Good.objects.create(name="ale")
    with pytest.raises(IntegrityError):
        Good.objects.create(name="ale")
    with pytest.raises(IntegrityError, match="FOREIGN KEY"):
        Order.objects.create(good_id=99)
    _, made = Good.objects.get_or_create(name="ale")
    assert not made
    assert Good.objects.count() == 1
    assert_fingerprints(node)


def test_commands_and_transactions_share_one_log_and_see_each_other(node):
    assert restock_good.propose(name="ale", amount=2) == 2
    Good.objects.filter(name="ale").update(stock=10)
    assert restock_good.propose(name="ale", amount=1) == 11
    with pytest.raises(TransactionConflict), transaction.atomic():  # noqa: PT012 (one block)
        Good.objects.get(name="ale")
        thread = threading.Thread(target=restock_good.propose, kwargs={"name": "ale", "amount": 1})
        thread.start()
        thread.join()
        Good.objects.create(name="based on what has changed")
    assert Good.objects.get().stock == 12
    assert_fingerprints(node)


def test_rows_can_be_written_after_each_schema_change(node):
    Good.objects.create(name="ale")
    field = models.IntegerField(default=5)
    field.set_attributes_from_name("size")
    connection = connections["default"]
    with connection.schema_editor() as editor:
        editor.add_field(Good, field)
    with connection.cursor() as cursor:
        cursor.execute("SELECT name, size FROM good")
        assert cursor.fetchall() == [("ale", 5)]
        cursor.execute("INSERT INTO good (name, stock, size) VALUES ('beer', 1, 6)")
        cursor.executescript(SCHEMA)
        cursor.execute("INSERT INTO plain VALUES (1, 2)")
        cursor.execute("ALTER TABLE plain RENAME TO fancy")
        cursor.execute("INSERT INTO fancy VALUES (3, 4)")
        cursor.execute("SELECT count(*) FROM fancy")
        assert cursor.fetchone() == (2,)
    assert_fingerprints(node)


def test_foreign_keys_can_be_switched_off_and_cascade_in_sqlite(node):
    connection = connections["default"]
    with connection.constraint_checks_disabled():
        Order.objects.create(good_id=77)
    assert Order.objects.get().good_id == 77
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE tag (id integer PRIMARY KEY, g integer REFERENCES good (id) ON DELETE CASCADE)")
        good = Good.objects.create(name="ale")
        cursor.execute("INSERT INTO tag (g) VALUES (%s)", [good.pk])
        cursor.execute("DELETE FROM good WHERE id = %s", [good.pk])
        cursor.execute("SELECT count(*) FROM tag")
        assert cursor.fetchone() == (0,)
    assert_fingerprints(node)


def test_a_commit_that_the_node_refuses_raises_an_error_with_the_reason(node):
    Good.objects.create(name="ale")
    node.unavailable = True
    with pytest.raises(TransactionNotProposed, match="not there"):
        Good.objects.create(name="beer")
    node.unavailable = False
    node.refuse = lambda payloads: "Overloaded"
    with pytest.raises(TransactionNotProposed, match="as told"):
        Good.objects.create(name="beer")
    node.refuse = lambda payloads: ""
    node.answer_unknown = lambda payloads: True
    with pytest.raises(TransactionOutcomeUnknown) as caught:
        Good.objects.create(name="beer")
    assert caught.value.proposal_id
    node.answer_unknown = lambda payloads: False
    assert Good.objects.count() == 1
    Good.objects.create(name="beer")
    assert_fingerprints(node)


def test_an_insert_that_gets_no_keys_was_not_proposed(node):
    node.allocate_keys = lambda key_request, timeout: None
    with pytest.raises(TransactionNotProposed, match="keys for good: no leader"), Effects(), transaction.atomic():
        Good.objects.create(name="ale")
    assert not Good.objects.exists()


def test_each_read_index_is_fresh_and_is_zero_without_other_hosts(node, monkeypatch):
    log, answers = log_for("default"), [(7, ""), (9, ""), (0, "no leader")]
    monkeypatch.setattr(node, "read", lambda timeout, done: done(*answers.pop(0)))
    assert [log.read_index(), log.read_index()] == [7, 9]
    with pytest.raises(ReadNotConfirmed, match="no leader"):
        log.read_index()
    monkeypatch.setattr(current_rounds(), "is_alone", lambda: True)
    assert log.read_index() == 0


def test_waking_the_node_sends_a_request_only_without_other_hosts(node, monkeypatch):
    monkeypatch.setattr(node, "read", Mock(side_effect=lambda timeout, done: done(7, "")))
    log_for("default").wake_node()
    node.read.assert_not_called()
    monkeypatch.setattr(current_rounds(), "is_alone", lambda: True)
    log_for("default").wake_node()
    node.read.assert_called_once()


def test_the_writes_of_concurrent_threads_are_all_applied(node):
    pk = Good.objects.create(name="ale").pk
    errors = []

    def work(number):
        try:
            for count in range(8):
                Good.objects.filter(pk=pk).update(stock=models.F("stock") + 1)
                Good.objects.create(name=f"{number}-{count}")
        except Exception as error:  # noqa: BLE001 (it fails the test, in its own thread)
            errors.append(error)
        finally:
            connections["default"].close()

    threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    assert errors == []
    assert Good.objects.get(pk=pk).stock == 32
    assert Good.objects.count() == 33
    assert_fingerprints(node)


def test_a_function_that_proposed_a_command_is_not_retried(node):
    restock_good.propose(name="ale", amount=1)
    runs = []

    @retry_on_conflict
    def work(proposes):
        runs.append(proposes)
        if proposes:
            restock_good.propose(name="beer", amount=1)
        with transaction.atomic():
            count = Good.objects.get(name="ale").stock
            if len(runs) == 1:
                thread = threading.Thread(target=restock_good.propose, kwargs={"name": "ale", "amount": 1})
                thread.start()
                thread.join()
            Good.objects.create(name=f"{count}")

    with pytest.raises(TransactionConflict):
        work(True)
    assert runs == [True]
    runs.clear()
    work(False)
    assert runs == [False, False]
    assert_fingerprints(node)


def test_a_reader_on_a_host_that_waits_to_be_added_gets_database_missing(node):
    node.refuse = lambda payloads: "NoLeader"
    with pytest.raises(DatabaseMissing, match=r"nothing can be read yet: .*waiting to join.*raft status"):
        NodeLog().make_database("the.sqlite3")
