"""Transactions on two hosts may lock the same rows with select_for_update(). Only one of them commits.

On PostgreSQL the second does not get the lock.
"""

import pytest
from django.db import OperationalError, transaction

from raftlog.exceptions.database import TransactionConflict
from tests.backends.rooms import Room, make_hosts
from tests.marks import POSTGRESQL

__all__ = ["make_hosts"]  # the fixture


def lock_by_key(host, name="red"):
    key = Room.objects.using(host.name).get(name=name).pk
    Room.objects.using(host.name).select_for_update().get(pk=key)


def lock_by_floor(host):
    list(Room.objects.using(host.name).select_for_update().filter(floor=1))


@pytest.mark.parametrize("make_hosts", ["sqlite3"], indirect=True)
def test_two_hosts_that_lock_the_same_never_both_book(make_hosts):
    """Each locks the red room, sees no booking, and books. The second host commits first, so the first host fails."""
    first, second = make_hosts()
    ways = ((lock_by_key, lock_by_key), (lock_by_key, lock_by_floor), (lock_by_floor, lock_by_key))
    for number, (lock_on_first, lock_on_second) in enumerate(ways):
        with pytest.raises(TransactionConflict), transaction.atomic(first.name):  # noqa: PT012 (one block)
            lock_on_first(first)
            assert first.run("SELECT count(*) FROM booking WHERE room = %s", number) == [(0,)]
            with transaction.atomic(second.name):
                lock_on_second(second)
                assert second.run("SELECT count(*) FROM booking WHERE room = %s", number) == [(0,)]
                second.run("INSERT INTO booking VALUES (%s, %s)", f"second {number}", number)
            first.run("INSERT INTO booking VALUES (%s, %s)", f"first {number}", number)
        first.catch_up()
        assert first.run("SELECT who FROM booking WHERE room = %s", number) == [(f"second {number}",)]


@pytest.mark.parametrize("make_hosts", [POSTGRESQL], indirect=True)
@pytest.mark.parametrize("isolation", ["serializable", "snapshot"])
def test_a_row_that_one_host_has_locked_is_locked_for_the_other(make_hosts, isolation):
    first, second = make_hosts(isolation)
    second.run("SET lock_timeout = 50")
    ways = ((lock_by_key, lock_by_key), (lock_by_key, lock_by_floor), (lock_by_floor, lock_by_key))
    for lock_on_first, lock_on_second in ways:
        with transaction.atomic(first.name):
            lock_on_first(first)
            with pytest.raises(OperationalError, match="lock timeout"), transaction.atomic(second.name):
                lock_on_second(second)
        with transaction.atomic(second.name):
            lock_on_second(second)


@pytest.mark.parametrize("make_hosts", [POSTGRESQL], indirect=True)
def test_what_was_only_read_under_snapshot_isolation_conflicts_with_nothing(make_hosts):
    """The second transaction locks the blue room, and reads the red one without a lock. So both transactions commit."""
    first, second = make_hosts("snapshot")
    with transaction.atomic(first.name):
        lock_by_key(first, "red")
        with transaction.atomic(second.name):
            list(Room.objects.using(second.name).all())
            lock_by_key(second, "blue")
            second.run("INSERT INTO booking VALUES ('b', 1)")
        first.run("INSERT INTO booking VALUES ('a', 1)")
    second.catch_up()
    assert len(second.run("SELECT * FROM booking")) == 2
