"""Verification finds every byte that is not as it was written. It raises no alarm beside an owner that writes."""

import random

import pytest

from raftlog.raft.consensus.state import HardState
from raftlog.raft.log import data_directory
from raftlog.raft.log.filesystem import SECTOR_BYTES
from raftlog.raft.log.record import SECTOR_DATA
from raftlog.raft.log.verify import Checked, Finding, check_directory, still_found, total_bytes
from tests.raft.log.helpers import batch, opened
from tests.raft.log.sample_disk import contents, copy_of, data_of, disk, newest
from tests.simulation.crash_disk import CrashDisk

__all__ = ["disk"]


def findings(filesystem, directory="d"):
    return [seen for seen in check_directory(filesystem, directory) if isinstance(seen, Finding)]


def test_a_whole_directory_has_no_findings_and_every_entry_is_read(disk):
    log = opened("d", filesystem=copy_of(disk)).log
    seen = list(check_directory(disk, "d"))
    assert not [each for each in seen if isinstance(each, Finding)]
    checked = [each for each in seen if isinstance(each, Checked)]
    assert sum(each.entries for each in checked) >= log.last_index  # also records that a truncation made void
    read = sum(each.size for each in checked)
    assert total_bytes(disk, "d") * 0.8 < read <= total_bytes(disk, "d")


@pytest.mark.slow
def test_every_flipped_byte_is_found_or_changes_no_contents(disk):
    """Flip one random bit in bytes all over each file. If nothing is found, the contents are whole."""
    whole = contents(copy_of(disk))
    rng = random.Random(6)
    found = harmless = 0
    for name in disk.list_directory("d"):
        path = f"d/{name}"
        for at in range(rng.randrange(97), len(data_of(disk, path)), 97):
            damaged = copy_of(disk)
            data_of(damaged, path)[at] ^= 1 << rng.randrange(8)
            first = next((seen for seen in check_directory(damaged, "d") if isinstance(seen, Finding)), None)
            if first is not None:
                assert first.path in (path, "d")
                found += 1
            else:
                assert contents(damaged) == whole, f"{path} at {at}"
                harmless += name != "base"  # a crash may tear one of its two slots
    assert found > 300
    assert harmless < found / 20


def test_verification_finds_damage_that_a_start_does_not_read(disk):
    """The body of a sealed segment is not read at start-up."""
    damaged = copy_of(disk)
    path = f"d/{data_directory.segment_name(sequence=1, first_index=1)}"
    data_of(damaged, path)[SECTOR_BYTES + 70] ^= 4
    (found,) = findings(damaged)
    assert (found.path, found.offset, found.is_in_use) == (path, SECTOR_BYTES, False)
    assert "checksum of the record's body" in found.what
    assert "from 1 on" in str(found)
    opened("d", filesystem=damaged).close()


def test_files_and_records_behind_damage_are_checked_too(disk):
    damaged = copy_of(disk)
    names = [f"d/{name}" for name in disk.list_directory("d") if name.endswith(".segment")]
    data_of(damaged, names[0])[SECTOR_BYTES + 60] ^= 4
    data_of(damaged, names[0])[-520] ^= 1  # in the zeros behind the footer, or in the footer
    data_of(damaged, names[1])[700] ^= 4
    data_of(damaged, "d/hard_state")[20] ^= 1
    data_of(damaged, "d/metadata")[20] ^= 1
    found = {finding.path for finding in findings(damaged)}
    assert found >= {names[0], names[1], "d/hard_state", "d/metadata"}


def test_missing_and_cut_files_are_found(disk):
    for name in disk.list_directory("d"):
        damaged = copy_of(disk)
        if f"d/{name}" != newest(disk):  # a crash may come before the newest segment is made
            damaged.names.pop(f"d/{name}")
            assert findings(damaged), name
        damaged = copy_of(disk)
        del data_of(damaged, f"d/{name}")[100:]
        assert findings(damaged), name


@pytest.fixture
def storage(tmp_path):
    storage = opened(tmp_path)
    yield storage
    storage.close()


@pytest.mark.parametrize("is_owner", [False, True])
def test_no_alarm_beside_an_owner_that_writes(is_owner):
    """The owner appends, rolls, truncates or votes between any two steps of the check."""
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    log, rng = storage.log, random.Random(4)
    log.append(batch(1, count=1))
    log.sync()
    steps, term = 0, 1
    while steps < 200:
        for seen in check_directory(disk, "d", log.durable_end if is_owner else None):
            assert (
                isinstance(seen, Checked) or still_found(disk, "d", [seen], log.durable_end if is_owner else None) == []
            )
            if rng.random() < 0.8:
                continue
            steps += 1
            log.append(batch(log.last_index + 1, count=rng.randrange(1, 6), size=rng.randrange(20, 400), term=term))
            if rng.random() < 0.5:
                log.sync()
            if rng.random() < 0.1:
                term += 1
                log.truncate_from(max(log.first_index, log.last_index - rng.randrange(10)))
            if rng.random() < 0.1:
                storage.hard_state.save(HardState(current_term=term, voted_for="n2"))
    assert len(disk.list_directory("d")) > 8


def test_the_owner_finds_a_hole_in_its_open_segment(tmp_path, storage):
    """Only the owner can tell a record of zeros from the end of the log."""
    for index in range(1, 4):
        storage.log.append(batch(index, count=1))
    storage.log.sync()
    with open(storage.log._open.path, "r+b") as file:
        file.seek(3 * SECTOR_BYTES)
        file.write(bytes(SECTOR_BYTES))
    assert findings(storage.filesystem, str(tmp_path)) == []
    seen = check_directory(storage.filesystem, str(tmp_path), storage.log.durable_end)
    (found,) = [each for each in seen if isinstance(each, Finding)]
    assert (found.offset, found.is_in_use) == (3 * SECTOR_BYTES, False)


def test_a_record_that_is_being_written_is_not_a_finding(tmp_path, storage):
    storage.log.append(batch(1, count=3, size=600))
    storage.log.sync()
    path = storage.log._open.path
    position = storage.log._open.position
    storage.log.append(batch(4, count=3, size=600))
    with open(path, "r+b") as file:
        file.seek(position * SECTOR_BYTES)
        whole = file.read(4 * SECTOR_BYTES)
        file.seek((position + 1) * SECTOR_BYTES)
        file.write(bytes(SECTOR_BYTES))  # the disk has not written this sector yet
        file.flush()
        assert findings(storage.filesystem, str(tmp_path)) == []
        file.seek((position + 1) * SECTOR_BYTES)
        second = whole[SECTOR_BYTES : 2 * SECTOR_BYTES]
        file.write(second[:188].ljust(SECTOR_DATA, b"\0") + second[SECTOR_DATA:])  # with its marker, but not whole
        file.flush()
        (found,) = findings(storage.filesystem, str(tmp_path))
        assert found.is_in_use
        assert still_found(storage.filesystem, str(tmp_path), [found]) == [found]
        file.seek(position * SECTOR_BYTES)
        file.write(whole)
        file.flush()
    assert still_found(storage.filesystem, str(tmp_path), [found]) == []
