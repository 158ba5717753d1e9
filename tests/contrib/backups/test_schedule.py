"""The leader archives each entry once, and any node the rest when it stops. The status names what went wrong."""

import dataclasses
import io
import itertools
import threading
from types import SimpleNamespace

import pytest
from django.core.files.storage import FileSystemStorage

from raftlog.contrib.backups import archiver, schedule
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.storage import BackupStorage
from raftlog.exceptions.storage import LogCompacted, RecoveryError
from raftlog.operations.inspection.committed_log import describe_applied
from raftlog.raft.consensus.state import Role
from tests.contrib.backups.fakes import FakeNode, batch, history_of, position, ranges, store_backup, store_piece
from tests.waiting import wait_until


def test_each_entry_is_archived_once_despite_restarts_and_new_leaders(shop, store):
    node = FakeNode(shop)
    node.schedule.archive(store.storage)
    node.schedule.archive(store.storage)
    node.commit(8)
    node.schedule.archive(store.storage)
    FakeNode(shop, 9).schedule.archive(store.storage)
    node.commit(10)
    node.role = Role.FOLLOWER
    node.schedule.archive(store.storage)
    assert ranges(store.pieces()) == [(1, 5), (6, 8), (9, 9)]
    assert node.schedule.log_must_keep_after() == 9  # the follower has seen the leader's piece
    node.role = Role.LEADER
    node.schedule.archive(store.storage)
    assert ranges(store.pieces()[3:]) == ranges(store.listing().heads) == [(10, 10)]
    assert node.schedule.status()["parts"]["backups"]["schedule"].archived_index == 10


@pytest.mark.parametrize("arrived", [0, 12, 100, None])
@pytest.mark.parametrize("last_index", [8, 9])
def test_the_next_leader_repeats_an_interrupted_upload(shop, store, monkeypatch, arrived, last_index):
    FakeNode(shop).schedule.archive(store.storage)
    save = store.storage.save

    def is_killed(path, source):
        save(path, io.BytesIO(source.getvalue()[:arrived]))
        raise SystemExit

    with monkeypatch.context() as patched:
        patched.setattr(store.storage, "save", is_killed)
        with pytest.raises(SystemExit):
            FakeNode(shop, 8).schedule.archive(store.storage)
    assert history_of(store).last.index == (8 if arrived is None else 5)
    node = FakeNode(shop, last_index)
    node.role = Role.FOLLOWER
    node.schedule.archive(store.storage)
    assert node.schedule.log_must_keep_after() == 5
    node.role = Role.LEADER
    node.schedule.archive(store.storage)
    assert sum(map(len, history_of(store).entries(position(0), last_index, None))) == last_index


def test_a_node_that_stops_archives_the_committed_entries_even_if_its_disk_lacks_them(shop, store):
    node = FakeNode(shop)
    node.role, node.commit_index = Role.FOLLOWER, 7
    node.log_store.append(batch(6, 6, delay=1))  # a deposed leader's entry, which is not overwritten yet
    node.log.append(batch(6, 9))
    node.stop()
    assert history_of(store).last == position(7)
    assert history_of(store).contains(position(6))


def test_a_node_stops_although_the_storage_hangs(shop, monkeypatch, caplog):
    released = threading.Event()

    def hang(storage, directory):
        released.wait()
        raise BackupError("too late")

    monkeypatch.setattr(BackupStorage, "listdir", hang)
    FakeNode(shop).stop(timeout=0.01)
    released.set()
    assert "may not be archived: the storage has not answered within 0.01 s" in caplog.text


@pytest.mark.parametrize("archived", [[], [(1, 5)]])
@pytest.mark.parametrize("bases", list(itertools.permutations([0, 7, 10])))
def test_a_node_fills_the_gap_of_one_that_has_caught_up_from_a_snapshot(shop, store, archived, bases):
    for first, last in archived:
        store_piece(store, first, last)
    for base_index in bases:
        FakeNode(shop, 12, base_index=base_index).stop()
    assert history_of(store).archived_until(position(0)) == position(12)
    assert not store.listing().gaps


def test_a_node_that_is_not_a_member_yet_stores_nothing(shop, store):
    node = FakeNode(shop)
    node.incarnation = "2" * 32
    node.stop()
    assert store.storage.listdir("shop") == ([], [])


@pytest.mark.parametrize("role", [Role.LEADER, Role.FOLLOWER])
def test_a_round_lists_a_few_files_however_long_the_archive_is(shop, store, monkeypatch, role):
    node, listdir, listed = FakeNode(shop), store.storage.listdir, []
    for index in range(6, 16):
        node.commit(index)
        node.schedule.archive(store.storage)

    def record(directory):
        listed.extend(listdir(directory)[1])
        return listdir(directory)

    monkeypatch.setattr(store.storage, "listdir", record)
    node.role = role
    node.schedule.archive(store.storage)
    assert [name.partition("-")[0] for name in listed] == ["complete", "origin"]


def test_a_cluster_archives_its_whole_log_although_it_has_a_backup(shop, store):
    store_backup(store, 6)
    FakeNode(shop, 7, base_index=4).schedule.archive(store.storage)
    assert ranges(store.pieces()) == [(5, 7)]


def test_a_long_log_is_archived_in_several_pieces(shop, store, monkeypatch):
    monkeypatch.setattr(archiver, "PIECE_BYTES", 100)
    monkeypatch.setattr(archiver, "READ_BYTES", 41)
    FakeNode(shop).schedule.archive(store.storage)
    assert ranges(store.pieces()) == [(1, 3), (4, 5)]


def test_entries_that_were_compacted_unarchived_are_reported_until_the_next_backup(shop, store, caplog):
    store_backup(store, 3)
    store_piece(store, 1, 10)
    FakeNode(shop, 22, base_index=20).schedule.archive(store.storage)
    assert "entries 11-20 were compacted before they were archived" in caplog.text
    assert ranges(store.pieces()) == [(1, 10), (21, 22)]
    assert store.listing().has_open_gap
    store_backup(store, 20)
    assert not store.listing().has_open_gap


def test_the_log_is_kept_until_it_is_archived_but_not_for_ever(shop, store, monkeypatch):
    node = FakeNode(shop)
    assert node.schedule.log_must_keep_after() == 0
    node.schedule.archive(store.storage)
    assert node.schedule.log_must_keep_after() == 5
    (shop.data_dir / "log-0000000001-00000000000000000001.segment").write_bytes(b"x" * 100)
    monkeypatch.setattr(schedule, "MAX_KEPT_BYTES", 99)
    assert node.schedule.log_must_keep_after() == schedule.NOTHING
    assert "entries may be removed before they are archived" in node.schedule.status()["warnings"][0].text


def test_a_storage_that_is_down_at_the_start_shows_in_the_status_until_it_works(shop, store, monkeypatch, request):
    def fails(storage, **options):
        raise ConnectionError("no route to the object store")

    store_backup(store, 5)
    with monkeypatch.context() as patched:
        patched.setattr(FileSystemStorage, "__init__", fails)
        node = FakeNode(dataclasses.replace(shop, archive_interval=0.01))
        node.schedule.start()
        request.addfinalizer(node.stop)
        wait_until(lambda: len(node.schedule.status()["warnings"]) == 2, "the archive and the first backup fail")
        assert all("no route to the object store" in each.text for each in node.schedule.status()["warnings"])
    wait_until(lambda: not node.schedule.status()["warnings"])
    assert ranges(store.pieces()) == [(1, 5)]


def test_no_two_threads_share_a_storage_object(shop, monkeypatch):
    users = {}

    def listdir(storage, path):
        users.setdefault(storage, set()).add(threading.current_thread().name)
        return [], []

    monkeypatch.setattr(FileSystemStorage, "listdir", listdir)
    monkeypatch.setattr(schedule.BackupSchedule, "_is_due", lambda self, listing: False)
    node = FakeNode(dataclasses.replace(shop, archive_interval=0.01, backup_interval=0.01))
    node.schedule.start()
    wait_until(lambda: len(set().union(*users.values())) == 2)
    node.stop()
    assert [len(threads) for threads in users.values()] == [1, 1, 1]


def test_a_storage_that_does_not_list_its_files_gets_none(shop, store, monkeypatch, tmp_path):
    monkeypatch.setattr(FileSystemStorage, "listdir", lambda storage, path: ([], []))
    with pytest.raises(BackupError, match="does not return that file"):
        FakeNode(shop).schedule.archive(store.storage)
    assert not list(filter(lambda path: path.is_file(), tmp_path.rglob("*")))


def test_entries_that_are_compacted_meanwhile_raise_an_error_of_raftlog(shop):
    node = FakeNode(shop, 7, base_index=6)
    with pytest.raises(LogCompacted):
        node.committed_log.read(6, 7, 1)
    node.base_at = node.log.base_at
    with pytest.raises(RecoveryError, match="does not contain entry 3"):
        describe_applied(node, 3)


def test_an_entry_that_is_no_longer_in_memory_is_described_with_its_own_time(shop):
    node = FakeNode(shop)
    node.base_at = node.log.base_at
    assert describe_applied(node, 3).log_time == position(3).log_time


def test_nothing_is_stored_where_the_site_would_serve_it(shop, store, settings, tmp_path):
    settings.MEDIA_ROOT = tmp_path / "store"
    for work in (lambda: FakeNode(shop).schedule.archive(store.storage), lambda: store_backup(store, 5)):
        with pytest.raises(BackupError, match="is inside MEDIA_ROOT"):
            work()
    assert not settings.MEDIA_ROOT.exists()


def test_a_drill_stores_nothing_and_does_not_hold_back_compaction(shop, store):
    node = FakeNode(shop, cluster_id="drill-1")
    node.schedule.archive(store.storage)
    node.schedule.back_up_if_due(store.storage)
    node.stop()
    assert store.storage.listdir("shop") == ([], [])
    assert node.schedule.log_must_keep_after() == schedule.NOTHING


def test_an_unforeseen_error_counts_as_a_failure_to_archive_until_a_retry_succeeds(shop, store, monkeypatch):
    monkeypatch.setattr("raftlog.utils.job_failures.FIRST_PAUSE", 0.001)
    node = FakeNode(dataclasses.replace(shop, archive_interval=0.001))

    def reported():
        return node.schedule.status()["parts"]["backups"]["schedule"]

    node.schedule.isolate()
    with monkeypatch.context() as patched:
        patched.setattr(node.schedule, "_refresh_member_keys", lambda: {}["unforeseen"])
        node.schedule.start()
        wait_until(lambda: reported().cannot_archive)
    wait_until(lambda: not reported().cannot_archive)
    assert reported().archived_index == 5
    node.stop()


def test_an_archive_without_a_backup_interval_gets_its_first_backup_and_no_other(shop, store, monkeypatch):
    kept = []

    def back_up(settings, storage, describe, contains, on_progress, keep, **keywords):
        kept.append(keep)
        store_backup(store, 5)
        return SimpleNamespace(listing=store.listing(), header=position(5), name="first", deleted=[])

    monkeypatch.setattr(schedule, "back_up_to_storage", back_up)
    node = FakeNode(dataclasses.replace(shop, archive_interval=0.01))
    node.schedule.start()
    try:
        wait_until(lambda: store.listing().snapshots, "the first backup is stored")
    finally:
        node.stop()
    node.schedule.back_up_if_due(store.storage)
    assert kept == [None]


def test_the_first_backup_does_not_wait_for_a_long_archive_interval(shop, monkeypatch, request):
    """A node that stops archives its entries, which would have no backup to start from."""
    attempted = threading.Event()

    def back_up(*arguments, **keywords):
        attempted.set()
        raise BackupError("only the attempt counts")

    monkeypatch.setattr(schedule, "back_up_to_storage", back_up)
    node = FakeNode(dataclasses.replace(shop, archive_interval=3600))
    node.schedule.start()
    request.addfinalizer(node.stop)
    assert attempted.wait(schedule.POLL_INTERVAL / 4)


def test_no_backup_is_due_while_a_restored_node_replays_the_archive(shop, store, monkeypatch):
    monkeypatch.setattr("raftlog.contrib.backups.make.own_cluster_id", lambda settings: store.cluster_id)
    monkeypatch.setattr("raftlog.contrib.backups.make.database_origin", lambda settings, cluster_id: None)
    FakeNode(shop).schedule.back_up_if_due(store.storage)
    assert not store.listing().snapshots
