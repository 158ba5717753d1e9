"""Pieces of the log, the storage that keeps them, and which of them a restore takes."""

import io
import shutil
from pathlib import Path

import pytest
from django.core.files.storage import FileSystemStorage, InMemoryStorage

from raftlog import conf
from raftlog.apply import features
from raftlog.operations.backup import restore
from raftlog.operations.backup.archive import Piece, read_piece, write_piece
from raftlog.operations.backup.restore import Goal, archived_entries, choose_pieces, choose_snapshot
from raftlog.operations.backup.store import BackupError, BackupStore, open_storage_named, piece_name, stores_of
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.entries import COMMAND, EntryBatch, Run
from raftlog.raft.consensus.log_base import LogBase
from raftlog.snapshots.file import SnapshotHeader
from raftlog.snapshots.signing import WrongSignature

CLUSTER_ID = "c" * 32
SECOND = 1_000_000
KEY, OTHER_KEY = b"k" * 32, b"o" * 32


def batch(first_index, count=5, *, term=1, log_time=0):
    """A batch with one entry a second. The first one's log time is `first_index` seconds."""
    runs = [
        Run(count=1, term=term, log_time=log_time or index * SECOND)
        for index in range(first_index, first_index + count)
    ]
    return EntryBatch(first_index, runs, [bytes([COMMAND]) + f"{n}".encode() for n in range(count)])


def encoded(batches, *, previous_term=1, key=KEY):
    file = io.BytesIO()
    write_piece(file, Piece(CLUSTER_ID, previous_term, batches), key)
    return file.getvalue()


def snapshot(index, term=1):
    base = LogBase(
        index=index, term=term, log_time=index * SECOND, configuration_index=1, configuration=Configuration(CLUSTER_ID)
    )
    return SnapshotHeader(
        vendor="sqlite", cluster="shop", cluster_id=CLUSTER_ID, base=base, tables_version=2, raftlog="1", server="",
        created_at=index * SECOND, rows={}, database_bytes=0, content_bytes=0, digest=b"",
    )  # fmt: skip


@pytest.fixture
def store():
    return BackupStore(InMemoryStorage(), "shop", CLUSTER_ID)


@pytest.fixture
def save(store):
    def save(name, data=b"snapshot"):
        store.save(name, io.BytesIO(data))

    return save


@pytest.fixture
def archived(save):
    """Entries 6-20 in three pieces. Two leaders have written the last piece, and one of them ended it earlier."""
    for first, last, term in ((6, 10, 1), (11, 15, 1), (16, 20, 2), (16, 18, 2)):
        save(piece_name(first, last), encoded([batch(first, count=last - first + 1, term=term)]))


def test_a_piece_is_read_as_it_was_written():
    batches = [batch(6), batch(11, count=3, term=2)]
    assert read_piece(io.BytesIO(encoded(batches)), "piece", [KEY]) == Piece(CLUSTER_ID, 1, batches)


def test_a_piece_with_any_missing_or_changed_byte_is_refused():
    data = encoded([batch(6, count=3)])
    changed = [data[:cut] for cut in range(len(data))]
    changed += [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
    for each in [*changed, data + b"x"]:
        with pytest.raises(BackupError):
            read_piece(io.BytesIO(each), "piece", [KEY])


def test_only_a_secret_of_the_cluster_signs_a_piece():
    data = encoded([batch(6, count=3), batch(9, count=3)], key=OTHER_KEY)
    for keys in ([KEY], []):
        with pytest.raises(WrongSignature, match="piece is not signed with a secret of this cluster"):
            read_piece(io.BytesIO(data), "piece", keys)
    for keys in ([KEY, OTHER_KEY], None):  # while secrets rotate; with --unsigned
        assert len(read_piece(io.BytesIO(data), "piece", keys).batches) == 2


def restored(store, goal, *, index=5, term=1):
    header = snapshot(index, term)
    entries = archived_entries(store, choose_pieces(store, index, goal, [KEY]), header, goal, [KEY])
    return [(found.first_index, found.last_index) for found in entries]


def test_a_restore_takes_each_entry_once_up_to_its_goal(store, archived):
    assert restored(store, Goal()) == [(6, 10), (11, 15), (16, 18), (19, 20)]
    assert restored(store, Goal(index=12)) == [(6, 10), (11, 12)]
    assert restored(store, Goal(time=12 * SECOND + 1)) == [(6, 10), (11, 12)]
    assert restored(store, Goal(time=12 * SECOND - 1)) == [(6, 10), (11, 11)]
    assert restored(store, Goal(index=5)) == []
    assert restored(store, Goal(time=0)) == []
    assert restored(store, Goal(index=12), index=8) == [(9, 10), (11, 12)]
    with pytest.raises(BackupError, match="ends at entry 20, before entry 21"):
        restored(store, Goal(index=21))


def test_entries_before_a_gap_can_be_restored(store, archived):
    store.storage.delete(f"{store.directory}/{piece_name(11, 15)}")
    assert restored(store, Goal(index=9)) == [(6, 9)]
    assert restored(store, Goal(time=9 * SECOND)) == [(6, 9)]
    for goal in (Goal(), Goal(index=17), Goal(time=17 * SECOND)):
        with pytest.raises(BackupError, match=r"entries 11-15 are not in the archive .*use --to-index 10"):
            restored(store, goal)


def test_a_piece_of_another_history_is_refused(store, archived):
    with pytest.raises(BackupError, match="from another cluster's log"):
        restored(store, Goal(), term=3)


def test_a_last_piece_that_is_a_copy_of_the_one_before_is_refused(store, save):
    for first, last in ((6, 10), (11, 15)):
        save(piece_name(first, last), encoded([batch(6)]))
    with pytest.raises(BackupError, match=r"contains the entries 6-10, .* --to-index 10"):
        restored(store, Goal())


def test_a_piece_with_a_gap_is_refused(store, save):
    save(piece_name(6, 15), encoded([batch(6, count=3), batch(11, count=5)]))
    with pytest.raises(BackupError, match="cannot follow entry 8"):
        restored(store, Goal())


def test_the_newest_backup_before_the_goal_is_taken(store, save):
    names = [f"snapshot-{index:020d}-20260301T12{index:02d}00Z.raftlog" for index in (10, 20, 30)]
    for name in names:
        save(name)
    save("something-else")
    first, second, third = store.snapshots()
    assert [found.name for found in store.snapshots()] == names
    assert choose_snapshot(store, Goal()) == third
    assert choose_snapshot(store, Goal(), names[0]) == first
    assert choose_snapshot(store, Goal(index=20)) == second
    made_at = round(second.made_at.timestamp() * SECOND)
    assert choose_snapshot(store, Goal(time=made_at)) == first  # a backup's name has whole seconds only
    assert choose_snapshot(store, Goal(time=made_at + SECOND)) == second
    with pytest.raises(BackupError, match="was made after the requested point"):
        choose_snapshot(store, Goal(index=9))
    with pytest.raises(BackupError, match="there is no backup"):
        choose_snapshot(BackupStore(store.storage, "shop", "d" * 32), Goal())


def test_old_backups_are_deleted_with_their_archived_entries(store, save, archived):
    for index in (5, 12, 16):
        save(f"snapshot-{index:020d}-20260301T12{index:02d}00Z.raftlog")
    assert store.prune(3) == []
    deleted = store.prune(2)
    assert deleted == ["snapshot-00000000000000000005-20260301T120500Z.raftlog", piece_name(6, 10)]
    assert [found.index for found in store.snapshots()] == [12, 16]
    assert restored(store, Goal(index=20), index=12)[0][0] == 13


def test_a_stored_file_replaces_an_incomplete_one_of_its_name(store, save):
    save("piece", b"half")
    save("piece", b"whole")
    with store.opened("piece") as file:
        assert file.read() == b"whole"
    assert [each.cluster_id for each in stores_of(store.storage, "shop")] == [CLUSTER_ID]
    assert stores_of(store.storage, "other") == []


@pytest.mark.parametrize("name", [piece_name(6, 10), f"snapshot-{10:020d}-20260301T121000Z.raftlog"])
def test_a_kill_during_a_save_leaves_no_backup_and_pruning_removes_the_rest(name, tmp_path):
    """A copy of the directory between two reads has the files that a kill would leave."""

    class Killed(io.BytesIO):
        def read(self, size=-1):
            if self.tell():
                shutil.copytree(tmp_path / "saved", tmp_path / "killed", dirs_exist_ok=True)
            return super().read(2)

    saved, killed = (
        BackupStore(FileSystemStorage(tmp_path / each), "shop", CLUSTER_ID) for each in ("saved", "killed")
    )
    saved.save(name, Killed(b"whole"))
    assert saved.storage.listdir(saved.directory)[1] == [name]
    assert killed.snapshots() + killed.pieces() == []
    for index in (11, 12):
        killed.save(newest := f"snapshot-{index:020d}-20260301T12{index}00Z.raftlog", io.BytesIO(b"whole"))
    killed.prune(1)
    assert killed.storage.listdir(killed.directory)[1] == [newest]


def test_an_error_of_a_storage_names_the_storage(store):
    with pytest.raises(BackupError, match=f"shop/{CLUSTER_ID}"):
        store.fetch("missing", Path("/nowhere"))
    with pytest.raises(BackupError, match="STORAGES has no 'none-such'"):
        open_storage_named("none-such")


def test_a_restore_refuses_archived_entries_of_a_newer_feature_version_before_it_changes_anything(monkeypatch):
    monkeypatch.setattr(restore, "verify_snapshot", lambda path, on_progress: snapshot(5))
    settings = conf.load_settings({"CLUSTER": "shop"})

    def check(version):
        entries = EntryBatch(6, [Run(2, 1, SECOND)], [bytes([COMMAND]), features.encode(version)])
        restore.refuse_unusable(settings, Path("backup"), lambda header: iter([entries]), None)

    check(features.SUPPORTED)
    with pytest.raises(BackupError, match=r"archived entry 7 requires feature version .* --to-index 6"):
        check(features.SUPPORTED + 1)
