"""A restore reaches its goal, or names the nearest one that it can reach."""

import pytest

from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.plan import Goal, UnreachableGoal, plan_restore
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD, TIME_SET_BACK_PAYLOAD, EntryBatch, Run
from tests.contrib.backups.fakes import SECOND, FakeNode, history_of, overwrite, store_backup, store_piece


@pytest.fixture
def pieces(store):
    """A backup of entry 5, and entries 6-20. Two leaders have written the last ones, and one of them ended earlier."""
    store_backup(store, 5)
    return [store_piece(store, first, last) for first, last in ((6, 10), (11, 15), (16, 20), (16, 18))]


def restored(store, **goal):
    plan = plan_restore(history_of(store), Goal(**goal), None)
    return [(found.first_index, found.last_index) for found in plan.entries(None)]


def nearest(store, reason, **goal):
    """The index that a refusal offers instead, which must be restorable."""
    with pytest.raises(UnreachableGoal, match=reason) as raised:
        restored(store, **goal)
    restored(store, index=raised.value.index)
    return raised.value.index


def test_a_restore_takes_each_entry_once_up_to_its_goal(store, pieces):
    assert restored(store) == [(6, 10), (11, 15), (16, 18), (19, 20)]
    assert restored(store, index=12) == restored(store, time=12 * SECOND) == [(6, 10), (11, 12)]
    assert restored(store, time=12 * SECOND - 1) == [(6, 10), (11, 11)]
    assert restored(store, index=7, time=99 * SECOND) == restored(store, index=99, time=7 * SECOND) == [(6, 7)]
    assert restored(store, index=5) == []
    assert nearest(store, "ends at entry 20, before entry 21", index=21) == 20


def test_only_a_later_entry_proves_that_a_time_was_reached(store, pieces):
    assert restored(store, time=20 * SECOND - 1)[-1] == (19, 19)
    for time in (20 * SECOND, 99 * SECOND):
        assert nearest(store, "has no entry after .* restored is 1970-01-01T00:00:20", time=time) == 20


def test_backups_without_an_archive_prove_no_time(store):
    first, _ = store_backup(store, 5), store_backup(store, 9)
    assert nearest(store, "entries 6-9 are not in the archive", time=7 * SECOND) == 5
    assert restored(store, backup=first.name) == []


def test_entries_before_a_gap_can_be_restored(store, pieces):
    store.delete([pieces[1]], store.listing())
    assert restored(store, index=9) == restored(store, time=9 * SECOND) == [(6, 9)]
    for goal in ({}, {"index": 17}, {"time": 12 * SECOND}, {"time": 17 * SECOND}, {"time": 99 * SECOND}):
        assert nearest(store, "entries 11-15 are not in the archive", **goal) == 10
    store_backup(store, 16)
    assert restored(store, time=17 * SECOND) == [(17, 17)]


@pytest.mark.parametrize(("number", "last_index"), [(1, 10), (2, 18)])
def test_damage_to_a_complete_piece_is_not_taken_for_the_end_of_the_archive(store, pieces, number, last_index):
    overwrite(store, pieces[number], store.storage.read(store.path_of(pieces[number]))[:-1])
    assert nearest(store, "truncated") == nearest(store, "truncated", time=19 * SECOND) == last_index
    store.storage.delete(store.path_of(pieces[number]))
    assert nearest(store, "missing") == last_index


def test_another_leaders_piece_replaces_a_damaged_one(store, pieces):
    overwrite(store, pieces[3], b"")
    assert restored(store)[-1] == (16, 20)


def test_a_piece_that_is_a_copy_of_the_one_before_is_refused(store, pieces):
    overwrite(store, pieces[1], store.storage.read(store.path_of(pieces[0])))
    assert nearest(store, "contains the entries 6-10") == 10


def test_the_newest_complete_backup_before_the_goal_is_taken(store, pieces):
    second, third = store_backup(store, 8), store_backup(store, 17)
    store_backup(store, 19, is_complete=False)

    def chosen(**goal):
        return plan_restore(history_of(store), Goal(**goal), None).snapshot

    assert chosen() == chosen(time=17 * SECOND) == third
    assert chosen(backup=second.name) == chosen(index=16) == chosen(time=17 * SECOND - 1) == second
    assert restored(store, index=12) == [(9, 10), (11, 12)]
    for goal in ({"index": 4}, {"time": 0}):
        assert nearest(store, "was made after the requested point", **goal) == 5
    with pytest.raises(BackupError, match="there is no backup other"):
        chosen(backup="other")


def test_an_entry_with_a_wrong_time_does_not_end_a_restore(shop, store):
    node = FakeNode(shop)
    store_backup(store, 5)
    runs = [Run(1, 1, 9_999 * SECOND), Run(1, 1, 7 * SECOND)]
    node.commit_batch(EntryBatch(6, runs, [NO_OP_PAYLOAD, TIME_SET_BACK_PAYLOAD]))
    node.commit(10)
    node.schedule.archive(store.storage)
    assert restored(store, time=9 * SECOND)[-1] == (8, 9)
    assert nearest(store, "log time was set back", time=6 * SECOND) == 5


def test_a_backup_beyond_the_archive_with_an_earlier_time_may_be_that_of_a_copy(store, pieces):
    store_backup(store, 25, delay=-12 * SECOND - SECOND // 4)
    assert nearest(store, "If a copy of the cluster has stored it", time=12 * SECOND + SECOND // 2) == 12
