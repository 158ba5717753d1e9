"""A raw INSERT without a key gets one from SQLite. Another host may give the same key: a conflict, never a lost row.

SQLite takes the highest key or the counter, whichever is higher, plus one. Reservations of blocks move the counter on
every host (rule: key blocks).
"""

from contextlib import nullcontext

import pytest
from django.db import transaction

from raftlog.client.exceptions import UniqueConflict
from raftlog.state_machine.sqlite.config import can_switch_triggers_off
from tests.backends.test_transaction import Thing, cluster, things

__all__ = ["cluster"]  # the fixture

RAW = "INSERT INTO thing (name, rank) VALUES (%s, 0)"


def names(host):
    return set(things(host).values_list("name", flat=True))


def test_a_single_insert_that_meets_a_used_key_is_run_again_with_the_next_one(cluster):
    one, two, three = cluster.hosts
    for number in range(5):  # no host has applied the last rows of the others
        for host in (one, two, three):
            host.run(RAW, f"{host.name}-{number}")
    cluster.assert_equal()
    assert len(names(one)) == things(one).count() == 15


def test_a_transaction_that_meets_a_used_key_raises_a_unique_conflict_and_can_be_run_again(cluster):
    one, two, _ = cluster.hosts

    def both():
        with transaction.atomic(two.name):
            two.run(RAW, "second")
            one.run(RAW, "first")

    with pytest.raises(UniqueConflict, match=r"thing\.id"):
        both()
    assert names(two) == {"first"}
    with transaction.atomic(two.name):
        two.run(RAW, "second")
    cluster.assert_equal()
    assert names(one) == {"first", "second"}


def test_the_owner_of_reserved_keys_skips_one_that_a_raw_insert_of_another_host_took(cluster):
    one, two, _ = cluster.hosts
    with transaction.atomic(two.name):
        two.run(RAW, "raw")
        with transaction.atomic(one.name):
            reserved = things(one).create(name="never").pk  # the block's entry comes before the raw INSERT's
            transaction.set_rollback(True, using=one.name)
    assert things(two).get(name="raw").pk == reserved
    made = [things(one).create(name=f"made {number}").pk for number in range(3)]
    cluster.assert_equal()
    assert len({reserved, *made}) == 4


def test_an_atomic_block_that_nobody_runs_again_takes_the_clusters_write_lock_before_it_draws_keys(cluster):
    """Django's own INSERTs take keys that are reserved for this process, so they need no write lock."""
    host = cluster.hosts[0]
    asked = []
    host.cluster_write_lock = lambda timeout, is_schema_lock=False: asked.append(1) or nullcontext(False)
    inserts = {
        "a key of a block": (lambda: things(host).create(name="orm"), 0),
        "a key by hand": (lambda: host.run("INSERT INTO thing (id, name, rank) VALUES (900, 'x', 0)"), 0),
        "none": (lambda: host.run(RAW, "raw"), 1),
        "none, after others": (lambda: (things(host).create(name="first"), host.run(RAW, "then")), 1),
    }
    for name, (insert, expected) in inserts.items():
        asked.clear()
        with transaction.atomic(host.name):
            insert()
        assert len(asked) == expected, name
    cluster.assert_equal()


def test_djangos_keys_are_beyond_those_that_the_transaction_drew_before(cluster):
    host = cluster.hosts[0]
    with transaction.atomic(host.name):
        host.run(RAW, "raw")
        things(host).create(name="orm")
        host.run(RAW, "raw again")
        things(host).create(name="orm again")
    assert names(host) == {"raw", "orm", "raw again", "orm again"}
    cluster.assert_equal()


def test_bulk_create_that_ignores_conflicts_loses_no_new_row(cluster):
    one, two, _ = cluster.hosts
    things(two).create(name="of another host")
    one.catch_up()
    with transaction.atomic(one.name):
        one.run(RAW, "raw")
        things(one).bulk_create([Thing(name="orm"), Thing(name="orm again")], ignore_conflicts=True)
    assert names(one) == {"of another host", "raw", "orm", "orm again"}
    cluster.assert_equal()


@pytest.mark.skipif(not can_switch_triggers_off(), reason="this Python cannot switch triggers off, and refuses them")
def test_what_a_trigger_did_before_keys_are_reserved_is_not_done_twice(cluster):
    host = cluster.hosts[0]
    host.run("CREATE TABLE audit (id integer PRIMARY KEY, rank integer)")
    host.run("CREATE TRIGGER noted AFTER UPDATE ON thing BEGIN INSERT INTO audit (rank) VALUES (NEW.rank); END")
    host.run("INSERT INTO thing (id, name, rank) VALUES (1, 'first', 0)")
    with transaction.atomic(host.name):
        host.run("UPDATE thing SET rank = 7 WHERE id = 1")
        things(host).create(name="needs a key")
        host.run("UPDATE thing SET rank = 8 WHERE id = 1")
    assert host.run("SELECT rank FROM audit ORDER BY id") == [(7,), (8,)]
    cluster.assert_equal()
