"""Nothing counts as durable in files that a restart would not find (rule: files in place)."""

import shutil

import pytest

from raftlog.exceptions.storage import StorageFailed
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.interest import Interest
from tests.raft.log.helpers import batch, compact, opened

GONE = "deleted, moved or replaced"


def empty(directory):
    for file in directory.iterdir():
        file.unlink()


def rename(directory):
    return directory.rename(directory.with_name("old"))


def replace_by_copy(directory):
    shutil.copytree(rename(directory), directory)


def replace_by_file(directory):
    rename(directory)
    directory.touch()


@pytest.fixture
def storage(tmp_path):
    storage = opened(tmp_path / "raft")
    for index in range(1, 31):
        storage.log.append(batch(index, 1))
    storage.log.sync()
    yield storage
    storage.close()


@pytest.fixture(params=[shutil.rmtree, empty, rename, replace_by_copy, replace_by_file])
def lost(request, storage, tmp_path):
    request.param(tmp_path / "raft")
    return storage


def test_a_sync_fails_and_so_does_every_later_write(lost):
    lost.log.append(batch(31, 1))
    with pytest.raises(StorageFailed, match=GONE):
        lost.log.sync()
    with pytest.raises(StorageFailed, match=GONE):
        lost.log.append(batch(32, 1))


def test_no_vote_is_saved(lost):
    with pytest.raises(StorageFailed, match=GONE):
        lost.hard_state.save(HardState(2, "n2"))


@pytest.mark.parametrize(
    "change",
    [
        lambda log: log.append(batch(31, 1, size=20_000)),
        lambda log: log.reset_to(LogBase(index=50, term=1)),
        lambda log: compact(log, 30),
    ],
    ids=["new segment", "reset", "compaction"],
)
def test_a_directory_that_has_replaced_the_nodes_is_not_changed(storage, tmp_path, change):
    replace_by_copy(directory := tmp_path / "raft")
    before = sorted(directory.iterdir())
    with pytest.raises(StorageFailed, match=GONE):
        change(storage.log)
    assert sorted(directory.iterdir()) == before


def test_the_loss_is_found_without_a_write(lost):
    assert not Interest(lost.directory).is_shown()
    with pytest.raises(StorageFailed, match=GONE):
        lost.check_in_place()


@pytest.mark.parametrize("name", ["metadata", "hard_state", "base", "lock"])
def test_the_loss_of_one_file_is_found(storage, tmp_path, name):
    storage.check_in_place()
    (tmp_path / "raft" / name).unlink()
    with pytest.raises(StorageFailed, match=f"{name} was {GONE}"):
        storage.check_in_place()
