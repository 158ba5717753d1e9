"""No flipped, lost or missing byte gives wrong entries: opening raises LogDamaged, or the contents are whole."""

import random

import pytest

from raftlog.exceptions.storage import LogDamaged, StorageError
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.log import data_directory
from raftlog.raft.log.filesystem import SECTOR_BYTES
from raftlog.raft.log.log_base import BASE_SLOTS, BaseRecord
from tests.raft.log.helpers import batch, compact, opened, powered_off
from tests.raft.log.sample_disk import contents, copy_of, data_of, disk, newest
from tests.simulation.crash_disk import CrashDisk

__all__ = ["disk"]  # the fixture

SLOT_BYTES = BASE_SLOTS.slot_bytes


@pytest.mark.slow
def test_flip_of_any_byte_is_refused_or_harmless(disk):
    """Flip one random bit in bytes all over each file."""
    whole = contents(copy_of(disk))
    rng = random.Random(5)
    refused = harmless = 0
    for name in disk.list_directory("d"):
        path = f"d/{name}"
        step = 131 if name == data_directory.BASE else 31  # the base is nearly all zeros
        for at in range(rng.randrange(31), len(data_of(disk, path)), step):
            damaged = copy_of(disk)
            data_of(damaged, path)[at] ^= 1 << rng.randrange(8)
            try:
                assert contents(damaged) == whole, f"{path} at {at}"
                harmless += 1
            except LogDamaged:
                refused += 1
    assert refused > 350
    assert harmless > 0  # zeros between the last record and the footer of a sealed segment are not read


def test_every_byte_of_the_open_segment_matters(disk):
    path = newest(disk)
    size = len(data_of(disk, path))
    for at in range(7, size, 61):
        damaged = copy_of(disk)
        data_of(damaged, path)[at] ^= 0x10
        with pytest.raises(LogDamaged, match="offset"):
            contents(damaged)


def test_complete_last_batch_with_a_wrong_checksum_is_damage_not_a_torn_tail(disk):
    """A whole record may have been acknowledged, so it is not cut off (rule: torn or damaged)."""
    damaged = copy_of(disk)
    storage = opened("d", filesystem=copy_of(disk))
    segment = storage.log._open
    last = segment.table.positions[-1]
    data_of(damaged, segment.path)[last * SECTOR_BYTES + 100] ^= 1
    with pytest.raises(LogDamaged) as caught:
        contents(damaged)
    text = str(caught.value)
    assert segment.path in text
    assert f"offset {last * SECTOR_BYTES}" in text
    assert f"entries from {segment.table.firsts[-1]} on" in text
    assert "manage.py raft repair" in text


def test_last_batch_with_a_sector_never_written_is_torn(disk):
    damaged = copy_of(disk)
    segment = opened("d", filesystem=copy_of(disk)).log._open
    last = segment.table.positions[-1]
    data_of(damaged, segment.path)[(last + 1) * SECTOR_BYTES : (last + 2) * SECTOR_BYTES] = bytes(SECTOR_BYTES)
    storage = opened("d", filesystem=damaged)
    assert storage.log.last_index == segment.table.firsts[-1] - 1
    assert f"after entry {storage.log.last_index}" in storage.log.torn
    assert opened("d", filesystem=damaged).log.torn == ""


def test_hole_before_a_record_that_was_synced_later_is_damage(disk):
    damaged = copy_of(disk)
    storage = opened("d", filesystem=damaged)
    segment = storage.log._open
    storage.log.append(batch(storage.log.last_index + 1, count=1, size=900, term=14))
    storage.log.sync()
    hole = segment.table.positions[0]
    assert hole < segment.table.positions[-1]
    data_of(damaged, segment.path)[hole * SECTOR_BYTES : (hole + 1) * SECTOR_BYTES] = bytes(SECTOR_BYTES)
    with pytest.raises(LogDamaged, match="written after a sync"):
        contents(damaged)


def test_truncated_files_are_refused(disk):
    for name in disk.list_directory("d"):
        path = f"d/{name}"
        size = len(data_of(disk, path))
        for keep in (0, 1, size // 2, size - 1):
            damaged = copy_of(disk)
            del data_of(damaged, path)[keep:]
            with pytest.raises(LogDamaged):
                contents(damaged)


def test_missing_files_are_refused(disk):
    """The newest segment may be missing, since a crash may come before it is made."""
    segments = [name for name in disk.list_directory("d") if name.endswith(".segment")]
    for name in ["metadata", "hard_state", "base", *segments[:-1]]:
        damaged = copy_of(disk)
        damaged.names.pop(f"d/{name}")
        with pytest.raises(LogDamaged, match="missing"):
            contents(damaged)


def test_missing_log_is_refused(disk):
    damaged = copy_of(disk)
    for name in disk.list_directory("d"):
        if name.endswith(".segment"):
            damaged.names.pop(f"d/{name}")
    with pytest.raises(LogDamaged, match="no segment"):
        contents(damaged)


def test_segments_swapped_are_refused(disk):
    names = [f"d/{name}" for name in disk.list_directory("d") if name.endswith(".segment")]
    damaged = copy_of(disk)
    damaged.names[names[0]], damaged.names[names[1]] = damaged.names[names[1]], damaged.names[names[0]]
    with pytest.raises(LogDamaged):
        contents(damaged)


def test_refusal_changes_nothing(disk):
    damaged = copy_of(disk)
    data_of(damaged, newest(disk))[600] ^= 1
    before = {name: bytes(data_of(damaged, f"d/{name}")) for name in damaged.list_directory("d")}
    with pytest.raises(LogDamaged):
        contents(damaged)
    assert {name: bytes(data_of(damaged, f"d/{name}")) for name in damaged.list_directory("d")} == before


def test_random_bytes_in_place_of_a_file_are_refused(disk):
    rng = random.Random(8)
    for name in disk.list_directory("d"):
        damaged = copy_of(disk)
        data = data_of(damaged, f"d/{name}")
        data[:] = rng.randbytes(len(data))
        with pytest.raises(StorageError):
            contents(damaged)


def test_damage_in_a_sealed_segment_is_found_when_it_is_read(disk):
    damaged = copy_of(disk)
    first = f"d/{data_directory.segment_name(sequence=1, first_index=1)}"
    data_of(damaged, first)[SECTOR_BYTES + 70] ^= 4
    storage = opened("d", filesystem=damaged)
    with pytest.raises(LogDamaged, match="entries from 1 on"):
        storage.log.read(1, 1, max_bytes=100)
    assert storage.log.read(storage.log.last_index, storage.log.last_index, max_bytes=1)


# The base


def compacted_disk():
    """A log that was compacted twice. So the older slot needs segments that are gone."""
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    for index in range(1, 200, 10):
        storage.log.append(batch(index, count=10, size=100, term=index))
    storage.log.sync()
    compact(storage.log, 60)
    compact(storage.log, 150)
    return powered_off(disk, written=True), storage.log.base


def buckets_of(disk):
    data = data_of(disk, f"d/{data_directory.BASE}")
    return sorted(range(2), key=lambda number: BASE_SLOTS.decode(bytes(data[number * SLOT_BYTES :]))[0])


def test_a_base_by_which_segments_were_removed_is_refused_when_its_slot_is_damaged():
    """The older slot needs a segment that is gone."""
    disk, _ = compacted_disk()
    older, newer = buckets_of(disk)
    data_of(disk, f"d/{data_directory.BASE}")[newer * SLOT_BYTES + 40] ^= 1
    with pytest.raises(LogDamaged, match="is missing; the log begins in it"):
        opened("d", filesystem=disk)
    disk, base = compacted_disk()
    data_of(disk, f"d/{data_directory.BASE}")[older * SLOT_BYTES + 40] ^= 1
    assert opened("d", filesystem=disk).log.base == base


def test_both_slots_of_the_base_damaged_are_refused():
    disk, _ = compacted_disk()
    data = data_of(disk, f"d/{data_directory.BASE}")
    data[:] = bytes(len(data))
    with pytest.raises(LogDamaged, match="neither slot is valid"):
        opened("d", filesystem=disk)


def test_a_missing_base_is_refused():
    disk, _ = compacted_disk()
    disk.remove(f"d/{data_directory.BASE}")
    with pytest.raises(LogDamaged, match="not known where the log begins"):
        opened("d", filesystem=disk)


def test_a_reset_whose_slot_is_damaged_is_refused():
    """Else the old log would continue with entries of the new one."""
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    storage.log.append(batch(1, count=10))
    storage.log.sync()
    disk.on_call = lambda call: states.append(disk.clone()) if call.startswith("remove") else None
    states = []
    storage.log.reset_to(LogBase(index=10, term=7))
    state = states[0]  # both logs are there
    _, newer = buckets_of(state)
    data_of(state, f"d/{data_directory.BASE}")[newer * SLOT_BYTES + 40] ^= 1
    with pytest.raises(LogDamaged):
        opened("d", filesystem=state)


def test_a_base_beyond_the_log_is_refused():
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    storage.log.append(batch(1, count=10))
    storage.log.sync()
    storage.log._base.save(BaseRecord(LogBase(index=11, term=1), 1))
    with pytest.raises(LogDamaged, match="begins after entry 11, but the segments hold 1-10"):
        opened("d", filesystem=disk)
