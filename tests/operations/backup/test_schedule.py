"""The leader archives each entry once. Its status names what went wrong."""

import logging

import msgspec
import pytest
from django.core.files.base import ContentFile
from django.core.files.storage import InMemoryStorage

from raftlog import conf
from raftlog.operations.backup import schedule as module
from raftlog.operations.backup.archive import read_piece
from raftlog.operations.backup.make import describe_applied
from raftlog.operations.backup.schedule import BackupSchedule
from raftlog.operations.backup.store import BackupError, BackupStore, piece_name
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.entries import COMMAND, EntryBatch, Run
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import Role
from raftlog.snapshots.signing import signing_keys
from tests.operations.backup.fakes import CLUSTER_ID, Service
from tests.raft.log.memory import MemoryLog


@pytest.fixture
def storage(monkeypatch):
    storage = InMemoryStorage()
    monkeypatch.setattr(module, "open_storage_named", lambda alias: storage)
    return storage


@pytest.fixture
def log():
    log = MemoryLog()
    append(log, 5)
    return log


def append(log, count, term=1):
    first = log.last_index + 1
    log.append(
        EntryBatch(first, [Run(count=count, term=term, log_time=first * 1_000)], [bytes([COMMAND]) + b"x" * 40] * count)
    )
    log.sync()


@pytest.fixture
def make(storage, log, tmp_path):
    def make(log=log):
        raw = {"CLUSTER": "shop", "DATA_DIR": tmp_path, "BACKUP_STORAGE": "default", "ARCHIVE_INTERVAL": 60}
        settings = conf.load_settings(raw)
        return BackupSchedule(settings, Service(log), log, lambda index: LogBase(index=index), lambda name, error: None)

    return make


def stored(storage):
    """(first index, last index, term before) of each piece."""
    store, found = BackupStore(storage, "shop", CLUSTER_ID), []
    keys = signing_keys(conf.load_settings({"CLUSTER": "shop"}).secret_keys)
    for piece in store.pieces():
        with store.opened(piece.name) as file:
            _, previous_term, batches = msgspec.structs.astuple(read_piece(file, piece.name, keys))
            assert sum(map(len, batches)) == piece.last_index - piece.first_index + 1
            found.append((batches[0].first_index, batches[-1].last_index, previous_term))
    return found


def test_each_entry_is_archived_once_despite_restarts_and_new_leaders(make, storage, log):
    schedule = make()
    schedule.archive()
    schedule.archive()
    append(log, 3, term=2)
    schedule.archive()
    assert stored(storage) == [(1, 5, 0), (6, 8, 1)]
    append(log, 1, term=2)
    other = make()
    other.archive()
    assert stored(storage) == [(1, 5, 0), (6, 8, 1), (9, 9, 2)]
    append(log, 1, term=2)
    schedule._state.raft.role = Role.FOLLOWER
    schedule.archive()
    assert schedule.archived_index == 9  # the follower has seen the leader's piece
    assert len(stored(storage)) == 3
    schedule._state.raft.role = Role.LEADER
    schedule.archive()
    assert stored(storage)[3:] == [(10, 10, 2)]
    assert schedule.status()["backup"]["archived_index"] == 10


def test_a_restored_cluster_archives_its_whole_log_although_it_has_a_backup(make, storage):
    log = MemoryLog()
    log.reset_to(LogBase(index=4, term=1, configuration_index=1, configuration=Configuration("f" * 32)))
    append(log, 3)
    storage.save(f"shop/{CLUSTER_ID}/snapshot-{6:020d}-20260101T000000Z.raftlog", ContentFile(b""))
    make(log).archive()
    assert [(first, last) for first, last, _ in stored(storage)] == [(5, 7)]


def test_a_long_log_is_archived_in_several_pieces(make, storage, log, monkeypatch):
    monkeypatch.setattr(module, "PIECE_BYTES", 100)
    monkeypatch.setattr(module, "READ_BYTES", 41)
    make().archive()
    assert [last for _, last, _ in stored(storage)] == [3, 5]


def test_entries_that_were_compacted_unarchived_are_named(make, storage, caplog):
    log = MemoryLog()
    log.reset_to(
        LogBase(index=20, term=7, log_time=1_000, configuration_index=1, configuration=Configuration(CLUSTER_ID))
    )
    append(log, 2, term=7)
    storage.save(f"shop/{CLUSTER_ID}/{piece_name(1, 10)}", ContentFile(b""))
    with caplog.at_level(logging.WARNING, "raftlog.backup"):
        make(log).archive()
    assert "entries 11-20 were compacted before they were archived" in caplog.text
    names = [piece.name for piece in BackupStore(storage, "shop", CLUSTER_ID).pieces()]
    assert names == [piece_name(1, 10), piece_name(21, 22)]


def test_the_log_is_kept_until_it_is_archived_but_not_for_ever(make, log, monkeypatch, tmp_path):
    schedule = make()
    assert schedule.log_must_keep_after() == 0
    schedule.archive()
    assert schedule.log_must_keep_after() == 5
    (tmp_path / "log-0000000001-00000000000000000001.segment").write_bytes(b"x" * 100)
    monkeypatch.setattr(module, "MAX_KEPT_BYTES", 99)
    assert schedule.log_must_keep_after() > log.last_index
    assert "entries may be removed before they are archived" in schedule.status()["warnings"][0]


def test_a_storage_that_fails_shows_in_the_status_until_it_works_again(make, storage, monkeypatch):
    schedule = make()

    class OneRound:
        def __init__(self):
            self.left = 1

        def wait(self, timeout):
            self.left -= 1
            return self.left < 0

        def is_set(self):
            return False

    def fails(*arguments):
        raise BackupError("no route to the object store")

    with monkeypatch.context() as patched:
        patched.setattr(BackupStore, "save", fails)
        schedule.stopping = OneRound()
        schedule._repeat("archive", 1, schedule.archive, lambda doing: None)
    assert schedule.status()["warnings"] == ["archive: no route to the object store"]
    schedule.stopping = OneRound()
    schedule._repeat("archive", 1, schedule.archive, lambda doing: None)
    assert schedule.status()["warnings"] == []
    assert stored(storage) == [(1, 5, 0)]


def test_entries_that_are_compacted_meanwhile_raise_a_backup_error(make, storage, log):
    schedule = make()
    schedule.archive()
    append(log, 2)
    log.compact_to(
        LogBase(index=6, term=1, log_time=6_000, configuration_index=1, configuration=Configuration(CLUSTER_ID))
    )
    schedule._state.raft.term_at = lambda index: [][index]
    schedule.archived_index = 6
    with pytest.raises(BackupError, match="the entry before 7 has been compacted"):
        schedule._archive_piece(BackupStore(storage, "shop", CLUSTER_ID), 7)
    service = Service(log)
    service.raft.base_at = lambda index: [][index]
    with pytest.raises(BackupError, match="does not contain entry 3"):
        describe_applied(service, log, 3)


@pytest.mark.parametrize("raises", [True, False])
def test_a_file_that_was_not_stored_whole_does_not_stay(make, storage, log, monkeypatch, raises):
    """A restore would choose it, and the next leader would continue after it."""
    schedule, save = make(), storage.save

    def runs_full(name, content):
        save(name, ContentFile(content.read(20)))
        if raises:
            raise OSError("No space left on device")
        return name

    with monkeypatch.context() as patched:
        patched.setattr(storage, "save", runs_full)
        with pytest.raises(BackupError, match=r"No space left|incomplete"):
            schedule.archive()
    append(log, 2)
    make().archive()
    assert stored(storage) == [(1, 7, 0)]


@pytest.mark.parametrize("work", ["archive", "back_up_if_due"])
def test_nothing_is_stored_where_the_site_would_serve_it(make, storage, settings, tmp_path, work):
    settings.MEDIA_ROOT = tmp_path / "media"
    with pytest.raises(module.BackupError, match="is inside MEDIA_ROOT"):
        getattr(make(), work)()
    assert storage.listdir("") == ([], [])


def test_a_drill_stores_nothing_and_does_not_hold_back_compaction(make, storage, monkeypatch):
    monkeypatch.setattr("tests.operations.backup.fakes.CLUSTER_ID", "drill-1")
    schedule = make()
    schedule.archive()
    schedule.back_up_if_due()
    assert storage.listdir("") == ([], [])
    assert schedule.log_must_keep_after() == module.NOTHING
