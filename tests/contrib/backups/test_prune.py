"""Pruning relies only on complete backups of a single history."""

from raftlog.contrib.backups.prune import prune
from tests.contrib.backups.fakes import ranges, store_backup, store_piece


def test_old_backups_are_deleted_with_their_archived_entries(store):
    pieces = [store_piece(store, first, first + 4) for first in (6, 11, 16)]
    oldest, *others = [store_backup(store, index) for index in (5, 12, 16)]
    assert prune(store, store.listing(), 3) == []
    assert prune(store, store.listing(), 2) == [oldest.name, pieces[0].name]
    assert store.listing().snapshots == others
    assert ranges(store.pieces()) == [(11, 15), (16, 20)]


def test_an_unfinished_backup_displaces_nothing_and_is_deleted_later(store):
    oldest, unfinished = store_backup(store, 5), store_backup(store, 10, is_complete=False)
    store.record_gap(8)
    assert prune(store, store.listing(), 1) == []
    newest = store_backup(store, 12)
    assert prune(store, store.listing(), 1) == [oldest.name, unfinished.name]
    assert store.storage.listdir(f"{store.directory}/backups")[1] == [f"complete-{newest.name}.marker", newest.name]


def test_the_backup_of_a_copy_displaces_nothing(store):
    store_backup(store, 5)
    store_piece(store, 6, 10)
    store_backup(store, 8, delay=1)
    assert prune(store, store.listing(), 1) == []
    assert store.listing().conflicts
