"""A log can be read beside its owner, and reading it changes no byte."""

import pytest

from raftlog.exceptions.storage import StorageFailed
from raftlog.raft.log.filesystem import SECTOR_BYTES
from raftlog.raft.log.storage import open_for_reading
from tests.raft.log.helpers import all_entries, batch, configuration_batch, opened


@pytest.fixture
def storage(tmp_path):
    storage = opened(tmp_path, cluster="shop")
    storage.log.append(configuration_batch(1, "c"))
    for index in range(2, 102, 10):
        storage.log.append(batch(index, count=10, size=150, term=index))
    storage.log.sync()
    yield storage
    storage.close()


def test_log_opened_for_reading_shows_the_entries_and_takes_none(tmp_path, storage):
    log = open_for_reading(tmp_path)
    assert all_entries(log) == all_entries(storage.log)
    with pytest.raises(StorageFailed, match="opened for reading"):
        log.append(batch(102, count=1, term=99))
    log.close()


def test_reading_changes_no_byte(tmp_path, storage):
    """It does not touch a torn tail either: the owner may be writing it."""
    path = storage.log._open.path
    torn_at = (storage.log._open.table.positions[-1] + 1) * SECTOR_BYTES
    storage.close()
    with open(path, "r+b") as file:
        file.seek(torn_at)
        file.write(bytes(SECTOR_BYTES))
    before = {file.name: file.read_bytes() for file in tmp_path.iterdir()}
    log = open_for_reading(tmp_path)
    assert "unfinished write" in log.torn
    assert log.last_index == 91
    log.close()
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == before


def test_a_missing_directory_raises_file_not_found(tmp_path):
    with pytest.raises(FileNotFoundError):
        open_for_reading(tmp_path / "none")
