"""A large transaction conflicts only with what it touched, and its read set stays small (rule: certification)."""

from contextlib import nullcontext

import pytest
from django.db import transaction

from raftlog.backends.sqlite3.optimistic import read_set
from raftlog.backends.sqlite3.optimistic.read_set import Reads
from raftlog.exceptions.database import TransactionConflict
from tests.backends.rooms import Room, make_hosts

__all__ = ["make_hosts"]  # the fixture
BY_KEY = 'SELECT "room"."name" FROM "room" WHERE "room"."id" = %s'


@pytest.mark.parametrize(("key", "limit", "conflicts"), [(1, 1e9, False), (2, 1e9, True), (1, 0, True)])
@pytest.mark.parametrize("make_hosts", ["sqlite3"], indirect=True)
def test_many_lookups_conflict_only_with_their_rows_up_to_a_limit(make_hosts, monkeypatch, key, limit, conflicts):
    monkeypatch.setattr(read_set, "MAX_VERSIONED_ROWS", 50)
    monkeypatch.setattr(read_set, "MAX_ENCODED_BYTES", limit)
    first, second = make_hosts()
    with pytest.raises(TransactionConflict) if conflicts else nullcontext(), transaction.atomic(first.name):
        for looked_up in range(2, 600):
            first.run(BY_KEY, looked_up)
        Room.objects.using(second.name).filter(pk=key).update(floor=2)
        first.run("INSERT INTO booking VALUES ('me', 1)")


@pytest.mark.slow
def test_many_changed_rows_do_not_conflict_with_other_rows_or_tables(make_hosts):
    first, second = make_hosts()
    keys = range(100, 5_100)
    Room.objects.using(first.name).bulk_create([Room(pk=key, name="old") for key in keys])
    second.catch_up()
    with transaction.atomic(first.name):
        for start in range(0, len(keys), 500):
            Room.objects.using(first.name).filter(pk__in=keys[start : start + 500]).update(name="new")
        Room.objects.using(second.name).bulk_create([Room(pk=65_536 + key, name="other") for key in keys[:200]])
        second.run("INSERT INTO booking VALUES " + ", ".join(f"('guest {n}', 1)" for n in range(200)))
    assert Room.objects.using(first.name).filter(name="new").count() == len(keys)


def test_the_memory_of_a_read_set_is_bounded(monkeypatch):
    monkeypatch.setattr(read_set, "MAX_ENCODED_BYTES", 50_000)
    reads = Reads()
    for key in range(100_000):
        reads.rows["room", (key,)] = None
        reads.bound_memory()
    assert len(reads.rows) < 10_000
    assert reads.tables == {"room"}
