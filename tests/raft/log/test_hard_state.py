"""Term and vote survive every crash, and a damaged slot is refused."""

import pytest

from raftlog.exceptions.storage import LogDamaged, StorageFailed
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.filesystem import SECTOR_BYTES
from raftlog.raft.log.hard_state import HARD_STATE_SLOTS, open_hard_state
from tests.raft.log.helpers import powered_off
from tests.simulation.crash_disk import CrashDisk


@pytest.fixture
def disk():
    disk = CrashDisk()
    HARD_STATE_SLOTS.create(disk, "d", HardState())
    return disk


def slots(disk):
    return disk.inodes[disk.names["d/hard_state"]].seen


def reopened(disk):
    return open_hard_state(powered_off(disk), "d").load()


def test_new_hard_state_is_term_0_without_a_vote(disk):
    assert open_hard_state(disk, "d").load() == HardState(current_term=0, voted_for="")


def test_save_is_durable_when_it_returns(disk):
    store = open_hard_state(disk, "d")
    for term in range(1, 6):
        store.save(HardState(current_term=term, voted_for=f"node-ü-{term}"))
        assert store.load() == reopened(disk) == HardState(current_term=term, voted_for=f"node-ü-{term}")


# The value's other fields take six bytes: two numbers below 128, and the heads of the array and the name.
MAX_VOTED_FOR_BYTES = HARD_STATE_SLOTS.max_value_bytes - 6


def test_longest_vote_fits_and_a_longer_one_is_refused_without_a_write(disk):
    store = open_hard_state(disk, "d")
    store.save(HardState(current_term=1, voted_for="n" * MAX_VOTED_FOR_BYTES))
    assert reopened(disk).voted_for == "n" * MAX_VOTED_FOR_BYTES
    with pytest.raises(ValueError, match="longer than"):
        store.save(HardState(current_term=2, voted_for="n" * (MAX_VOTED_FOR_BYTES + 1)))
    assert reopened(disk).current_term == 1


def test_flipped_bits_in_either_slot_are_refused(disk):
    """The older slot is refused too, since it may have been the newest before the damage."""
    open_hard_state(disk, "d").save(HardState(current_term=7, voted_for="n1"))
    for at in range(2 * SECTOR_BYTES):
        slots(disk)[at] ^= 1 << at % 8
        with pytest.raises(LogDamaged, match=f"offset {at // SECTOR_BYTES * SECTOR_BYTES}"):
            open_hard_state(disk, "d")
        slots(disk)[at] ^= 1 << at % 8
    assert open_hard_state(disk, "d").load() == HardState(current_term=7, voted_for="n1")


@pytest.mark.parametrize("number", [0, 1])
def test_blank_slot_is_refused(disk, number):
    open_hard_state(disk, "d").save(HardState(current_term=7, voted_for="n1"))
    slots(disk)[number * SECTOR_BYTES : (number + 1) * SECTOR_BYTES] = bytes(SECTOR_BYTES)
    with pytest.raises(LogDamaged, match=f"slot {number} is not valid"):
        open_hard_state(disk, "d")


def test_slot_from_an_older_time_is_refused(disk):
    """A synced write got lost, so the numbers of the slots do not follow each other."""
    store = open_hard_state(disk, "d")
    old = bytes(slots(disk)[:SECTOR_BYTES])
    for term in range(1, 5):
        store.save(HardState(current_term=term, voted_for=""))
    slots(disk)[:SECTOR_BYTES] = old
    with pytest.raises(LogDamaged, match="out of sequence"):
        open_hard_state(disk, "d")


def test_missing_or_short_file_is_refused(disk):
    del slots(disk)[700:]
    with pytest.raises(LogDamaged, match="700 bytes instead of 1024"):
        open_hard_state(disk, "d")
    disk.remove("d/hard_state")
    with pytest.raises(LogDamaged, match="missing"):
        open_hard_state(disk, "d")


def test_failed_sync_is_final(disk):
    store = open_hard_state(disk, "d")

    def fail(call):
        raise OSError(5, "Input/output error")

    disk.on_call = fail
    with pytest.raises(StorageFailed, match="must stop"):
        store.save(HardState(current_term=1, voted_for="n1"))
    disk.on_call = lambda call: None
    with pytest.raises(StorageFailed, match="must stop"):
        store.save(HardState(current_term=1, voted_for="n1"))


def test_a_slot_is_decoded_as_encoded_and_garbage_is_not_valid():
    slot = HARD_STATE_SLOTS.encode(9, HardState(current_term=3, voted_for="n2"))
    assert len(slot) == SECTOR_BYTES
    assert HARD_STATE_SLOTS.decode(slot) == (9, HardState(current_term=3, voted_for="n2"))
    assert HARD_STATE_SLOTS.decode(slot[:-1]) is None
    assert HARD_STATE_SLOTS.decode(bytes(SECTOR_BYTES)) is None
