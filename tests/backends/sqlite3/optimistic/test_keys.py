"""Auto-increment keys are in order, whether the table's counter gives them or the leader's sequence.

The hosts of these tests are never granted a lock, and catch up only when they commit. Rule: keys in order.
"""

from contextlib import nullcontext, suppress

import pytest
from django.db import transaction

from raftlog.client.effects import Effects
from raftlog.client.retry import retry_on_conflict
from raftlog.exceptions.database import TransactionConflict
from raftlog.raft.coordinator.messages import AllocatedKeys
from tests.backends.sqlite3.models import Leaf, Sort
from tests.backends.things import Thing, cluster, things

__all__ = ["cluster"]  # the fixture

RAW = "INSERT INTO thing (name, rank) VALUES (%s, 0)"


def rows(cluster):
    cluster.assert_equal()
    return dict(things(cluster.hosts[0]).values_list("pk", "name"))


def insert_allocated(host, name):
    """Insert a row as an optimistic transaction does."""
    with Effects() as effects, transaction.atomic(host.name):
        effects.outer = None  # another process
        return things(host).create(name=name).pk


def test_every_kind_of_insert_continues_the_same_keys(cluster):
    inserts = [
        insert_allocated,
        lambda host, name: host.run(RAW, name),
        lambda host, name: things(host).create(name=name),
        lambda host, name: things(host).bulk_create([Thing(name=name)]),
    ]
    for number in range(24):
        host = cluster.hosts[number % 3]
        if number % 4 in (0, 3):  # a transaction begins on the newest state, unlike a single statement
            host.catch_up()
        inserts[number % 4](host, str(number + 1))
    assert rows(cluster) == {number: str(number) for number in range(1, 25)}


def test_a_single_insert_does_not_reuse_the_key_of_a_row_that_its_host_has_never_seen(cluster):
    one, two, _ = cluster.hosts
    things(one).create(name="gone").delete()
    two.run(RAW, "raw")
    assert rows(cluster) == {2: "raw"}


def test_optimistic_transactions_insert_side_by_side(cluster):
    one, two, three = cluster.hosts
    insert_allocated(one, "first")
    two.catch_up()
    with Effects(), transaction.atomic(two.name):
        assert [each.pk for each in things(two).bulk_create([Thing(name="a"), Thing(name="b")])] == [2, 3]
        assert insert_allocated(three, "c") == 4
    assert rows(cluster) == {1: "first", 2: "a", 3: "b", 4: "c"}


@pytest.mark.parametrize("ignores", [False, True], ids=["insert", "insert or ignore"])
@pytest.mark.parametrize("is_applied", [False, True], ids=["behind", "caught up"])
def test_an_allocated_key_that_the_counter_has_passed_is_a_conflict(cluster, monkeypatch, ignores, is_applied):
    one, two, _ = cluster.hosts
    allocate_keys = one.allocate_keys

    def overtaken(key_request):
        things(two).create(name="same key" if ignores else "higher key", pk=None if ignores else 100)
        if is_applied:
            one.catch_up()
        return allocate_keys(key_request)

    monkeypatch.setattr(one, "allocate_keys", overtaken)
    with pytest.raises(TransactionConflict, match="has passed key 1"), Effects(), transaction.atomic(one.name):
        things(one).bulk_create([Thing(name="late")], ignore_conflicts=ignores)
    assert len(rows(cluster)) == 1


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_key_from_a_deposed_leader_commits_only_if_it_is_the_highest(cluster, is_overtaken):
    one, two, _ = cluster.hosts
    insert_allocated(one, "first")

    @transaction.atomic(one.name)
    def work():
        assert things(one).create(name="old leader's").pk == 2
        cluster.elect()
        if is_overtaken:
            cluster.sequences["thing"] = 2  # another transaction has allocated that key, and was rolled back
            assert insert_allocated(two, "new leader's") == 3

    with Effects(), pytest.raises(TransactionConflict) if is_overtaken else nullcontext():
        work()
    assert rows(cluster) == {1: "first"} | ({3: "new leader's"} if is_overtaken else {2: "old leader's"})


def test_a_transaction_with_both_kinds_of_keys_depends_on_the_whole_table(cluster):
    one, two, _ = cluster.hosts

    @transaction.atomic(one.name)
    def work(meanwhile):
        things(one).create(name="allocated")
        one.run(RAW, "raw")
        things(one).create(name="allocated again")
        meanwhile()

    with Effects(), pytest.raises(TransactionConflict):
        work(lambda: insert_allocated(two, "other"))
    with Effects():
        work(lambda: None)
    assert rows(cluster) == {4: "other", 5: "allocated", 6: "raw", 7: "allocated again"}


def test_a_counter_that_is_set_back_restarts_the_leaders_sequence(cluster):
    host, epochs = cluster.hosts[0], []
    allocate_keys = host.allocate_keys
    host.allocate_keys = lambda request: epochs.append((request.epoch, request.counter)) or allocate_keys(request)
    insert_allocated(host, "a")
    insert_allocated(host, "b")
    host.script("DELETE FROM thing; DELETE FROM sqlite_sequence WHERE name = 'thing'")
    insert_allocated(host, "c")
    assert epochs == [(1, 0), (1, 1), (len(cluster.entries) - 1, 0)]


def test_a_key_from_before_a_migration_does_not_take_the_place_of_one_from_the_restarted_sequence(cluster):
    one, two, _ = cluster.hosts
    insert_allocated(one, "first")
    two.catch_up()
    two.run("ALTER TABLE thing ADD COLUMN colour text")

    def answer_from_before_the_migration(key_request):
        one.catch_up()
        return AllocatedKeys(2, cluster.term)

    def answer_while_the_other_commits(key_request):
        with suppress(TransactionConflict):
            insert_allocated(one, "before the migration")
        two.catch_up()
        return AllocatedKeys(2, cluster.term)

    one.allocate_keys, two.allocate_keys = answer_from_before_the_migration, answer_while_the_other_commits
    assert insert_allocated(two, "after the migration") == 2
    assert rows(cluster) == {1: "first", 2: "after the migration"}


def test_a_retry_does_not_save_an_instance_over_the_row_that_took_its_key(cluster):
    one, two, _ = cluster.hosts
    with one.connection.schema_editor() as editor:
        editor.create_model(Sort)
        editor.create_model(Leaf)
    two.catch_up()
    sort, rivals = Sort(name="mine"), ["theirs"]
    sort._state.db = one.name
    leaf = Leaf()
    leaf._state.db, leaf.sort = one.name, sort

    @retry_on_conflict
    @transaction.atomic(one.name)
    def work():
        sort.save(using=one.name)
        leaf.save(using=one.name)
        if rivals:
            with Effects() as other:
                other.outer = None  # another process
                Sort.objects.using(two.name).create(name=rivals.pop())

    work()
    assert dict(Sort.objects.using(one.name).values_list("pk", "name")) == {1: "theirs", 2: "mine"}
    assert Leaf.objects.using(one.name).get().sort.name == "mine"


@pytest.mark.parametrize(
    ("insert", "parameters"),
    [
        ("INSERT INTO legacy (name) VALUES ('late')", ()),
        ("INSERT INTO legacy DEFAULT VALUES", ()),
        ("INSERT INTO legacy VALUES (NULL, 'late')", ()),
        ("INSERT INTO legacy (id, name) VALUES (%s, 'late')", (None,)),
    ],
)
def test_keys_are_in_order_without_autoincrement(cluster, insert, parameters):
    one, two, _ = cluster.hosts
    one.run("CREATE TABLE legacy (id INTEGER PRIMARY KEY, name TEXT)")
    two.catch_up()
    one.run("INSERT INTO legacy VALUES (10, 'early')")
    two.run(insert, *parameters)
    assert two.run("SELECT id FROM legacy ORDER BY id") == [(10,), (11,)]
