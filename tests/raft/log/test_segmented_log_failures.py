"""The log on a disk that is full, or fails."""

import errno

import pytest

from raftlog.exceptions.storage import DiskFull, StorageFailed
from tests.raft.log.helpers import batch, opened, powered_off
from tests.simulation.crash_disk import CrashDisk


def test_full_disk_leaves_the_log_as_it_was_and_continues_later():
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    storage.log.append(batch(1, count=3))
    for room in (0, 1, 2):
        disk.room = room
        with pytest.raises(DiskFull, match="writes resume when space is available"):
            storage.log.append(batch(4, count=10, size=100))
        assert storage.log.last_index == 3
    with pytest.raises(DiskFull):
        storage.log.append(batch(4, count=1))
    disk.room = None
    storage.log.append(batch(4, count=10, size=100))
    storage.log.sync()
    storage = opened("d", filesystem=powered_off(disk))
    assert storage.log.read(4, 13, max_bytes=1 << 20) == batch(4, count=10, size=100)


def test_full_disk_when_a_segment_is_made_leaves_no_file():
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    storage.log.append(batch(1, count=3))
    before = disk.list_directory("d")
    disk.room = 10  # less than a segment
    with pytest.raises(DiskFull):
        storage.log.append(batch(4, count=10, size=1000))
    assert disk.list_directory("d") == before
    storage.log.append(batch(4, count=1))
    disk.room = None
    storage.log.append(batch(5, count=10, size=1000))
    assert storage.log.last_index == 14


def test_truncation_finds_room_on_a_full_disk():
    """Batches leave some sectors of each segment free for it."""
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    while len(disk.list_directory("d")) == 3:
        storage.log.append(batch(storage.log.last_index + 1, count=4, size=100))
    while storage.log._open.has_room(sectors=2, batches=1, term_runs=1, configurations=0, spare=4):
        storage.log.append(batch(storage.log.last_index + 1, count=4, size=100))
    files = disk.list_directory("d")
    storage.log.truncate_from(storage.log.last_index)
    assert disk.list_directory("d") == files


class FailingDisk(CrashDisk):
    """Calls fail if their description begins with `failing`."""

    failing = "nothing"

    def _call(self, call):
        super()._call(call)
        if call.startswith(self.failing):
            raise OSError(errno.EIO, "Input/output error")


@pytest.mark.parametrize("failing", ["sync d/log", "pwrite d/log"])
def test_failed_write_or_sync_is_final(failing):
    disk = FailingDisk()
    storage = opened("d", filesystem=disk)
    log = storage.log
    log.append(batch(1, count=1))
    disk.failing = failing

    def append_and_sync():
        log.append(batch(2, count=1))
        log.sync()

    with pytest.raises(StorageFailed, match="must stop"):
        append_and_sync()
    disk.failing = "nothing"
    last_index = log.last_index
    for write in (lambda: log.append(batch(last_index + 1, count=1)), log.sync, lambda: log.truncate_from(1)):
        with pytest.raises(StorageFailed, match="must stop"):
            write()
    assert log.read(1, 1, max_bytes=10) == batch(1, count=1)


@pytest.mark.parametrize(
    "failing", ["create", "rename", "sync_directory", "sync d/log-0000000001", "pwrite d/log-0000000002"]
)
def test_failure_while_a_segment_is_rolled_is_final(failing):
    disk = FailingDisk()
    storage = opened("d", filesystem=disk)
    storage.log.append(batch(1, count=1))
    disk.failing = failing
    with pytest.raises(StorageFailed):
        storage.log.append(batch(2, count=10, size=2000))
    disk.failing = "nothing"
    with pytest.raises(StorageFailed):
        storage.log.append(batch(2, count=1))
    storage = opened("d", filesystem=powered_off(disk, written=True))
    assert storage.log.last_index == 1
