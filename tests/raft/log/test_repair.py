"""A repair cuts a damaged directory before the damage, keeps everything aside, and keeps the node from voting."""

import random
from unittest.mock import patch

import pytest

from raftlog.exceptions.storage import LogDamaged
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log import data_directory
from raftlog.raft.log.filesystem import SECTOR_BYTES
from raftlog.raft.log.repair import execute_plan, plan_repair
from tests.raft.log.helpers import all_entries, base_at, batch, opened, powered_off
from tests.raft.log.sample_disk import copy_of, data_of, disk, newest
from tests.simulation.crash_disk import CrashDisk

__all__ = ["disk"]


def repair(filesystem, directory="d"):
    plan = plan_repair(filesystem, directory)
    execute_plan(filesystem, plan, recovery_id=7, aside="damaged-1")
    return plan


def entries_of(filesystem):
    storage = opened("d", filesystem=filesystem)
    try:
        return all_entries(storage.log)
    finally:
        storage.close()


def flip(filesystem, path, at):
    """Damage one byte. A record begins with a sector, and its entries come after HEADER_BYTES, which are 52."""
    data_of(filesystem, path)[at] ^= 0x10
    filesystem.inodes[filesystem.names[path]].durable[at] ^= 0x10


@pytest.mark.slow
def test_every_damage_is_repaired_or_reported_as_beyond_repair(disk):
    """Flip a byte anywhere. Entries before the cut are whole, the others are aside, and the directory has a recovery
    id."""
    whole = entries_of(copy_of(disk))
    rng = random.Random(7)
    repaired = impossible = 0
    for name in disk.list_directory("d"):
        path = f"d/{name}"
        size = len(data_of(disk, path))
        step = min(251, size // 4)
        for at in range(rng.randrange(step), size, step):
            damaged = copy_of(disk)
            data_of(damaged, path)[at] ^= 1 << rng.randrange(8)
            plan = plan_repair(damaged, "d")
            if plan.impossible:
                assert name == "metadata"
                assert "raft replace" in plan.impossible
                impossible += 1
                continue
            if not plan.is_needed:
                continue
            before = {each: bytes(data_of(damaged, f"d/{each}")) for each in damaged.list_directory("d")}
            execute_plan(damaged, plan, recovery_id=7, aside="damaged-1")
            storage = opened("d", filesystem=damaged)
            assert storage.hard_state.load().recovery_id == 7
            kept = all_entries(storage.log)
            if plan.cut_from:
                assert len(kept) == plan.cut_from - 1
                assert plan.promised_index <= len(whole)
            assert kept == whole[: len(kept)]
            assert storage.hard_state.load().current_term == 13  # that of the vote, and of the last entry
            assert plan_repair(damaged, "d").findings == []
            for each in (plan.replaced, *plan.moved, *(["hard_state"] if plan.hard_state else [])):
                if each:
                    assert bytes(data_of(damaged, f"d/damaged-1/{each}")) == before[each]
            repaired += 1
    assert repaired > 50
    assert impossible >= 1


def test_only_the_entries_from_the_damage_on_are_cut(disk):
    damaged = copy_of(disk)
    storage = opened("d", filesystem=copy_of(disk))
    table = storage.log._open.table
    flip(damaged, newest(disk), table.positions[-1] * SECTOR_BYTES + 100)
    plan = repair(damaged)
    assert plan.cut_from == table.firsts[-1]
    assert plan.moved == []
    assert len(entries_of(damaged)) == plan.cut_from - 1


def test_a_truncation_behind_the_damage_still_removes_its_entries():
    """Entries that a later truncation made void do not come back."""
    disk = CrashDisk()
    log = opened("d", filesystem=disk, segment_bytes=1 << 16).log
    log.append(batch(1, count=10, term=1))
    log.append(batch(11, count=3, term=1))
    log.sync()
    log.truncate_from(5)
    log.append(batch(5, count=4, term=2))
    log.sync()
    position = log._open.table.positions[-1]
    damaged = disk.after_crash(())
    flip(damaged, newest(damaged), 2 * SECTOR_BYTES + 90)  # the batch of 11-13, which is void
    plan = repair(damaged)
    assert position > 3
    assert (plan.cut_from, plan.promised_index, plan.promised_term) == (5, 10, 2)
    assert [term for term, _, _ in entries_of(damaged)] == [1] * 4


def test_a_damaged_slot_of_the_hard_state_is_replaced_by_the_other(disk):
    """The other slot counts, in no term below the log's. The recovery makes up for lost votes."""
    for number in range(2):
        damaged = copy_of(disk)
        flip(damaged, "d/hard_state", SECTOR_BYTES * number + 30)
        plan = repair(damaged)
        assert plan.cut_from == 0
        storage = opened("d", filesystem=damaged)
        assert storage.hard_state.load().current_term == 13
        assert storage.hard_state.load().recovery_id == 7
    damaged = copy_of(disk)
    damaged.names.pop("d/hard_state")
    repair(damaged)
    assert opened("d", filesystem=damaged).hard_state.load() == HardState(current_term=13, voted_for="", recovery_id=7)


def test_a_log_without_one_segment_is_cut_before_it(disk):
    damaged = copy_of(disk)
    second = sorted(name for name in disk.list_directory("d") if name.endswith(".segment"))[1]
    damaged.names.pop(f"d/{second}")
    plan = repair(damaged)
    assert plan.cut_from <= data_directory.parse_segment_name(second)[1]
    assert len(plan.moved) >= 2
    assert len(entries_of(damaged)) == plan.cut_from - 1


def test_a_directory_continues_after_its_repair(disk):
    damaged = copy_of(disk)
    flip(damaged, f"d/{data_directory.segment_name(sequence=1, first_index=1)}", SECTOR_BYTES + 80)
    repair(damaged)
    storage = opened("d", filesystem=damaged)
    assert storage.log.last_index == 0
    storage.log.append(batch(1, count=60, size=300, term=20))
    storage.log.append(batch(61, count=60, size=300, term=20))
    storage.log.sync()
    storage.close()
    storage = opened("d", filesystem=damaged)
    assert storage.hard_state.load().recovery_id == 7
    assert storage.log.last_index == 120
    assert all_entries(storage.log)[-1][0] == 20


def test_a_second_repair_gets_another_recovery_id(disk):
    damaged = copy_of(disk)
    first = f"d/{data_directory.segment_name(sequence=1, first_index=1)}"
    flip(damaged, newest(disk), SECTOR_BYTES + 60)
    repair(damaged)
    flip(damaged, first, SECTOR_BYTES + 80)
    plan = plan_repair(damaged, "d")
    execute_plan(damaged, plan, recovery_id=8, aside="damaged-2")
    assert opened("d", filesystem=damaged).hard_state.load().recovery_id == 8


def test_a_whole_directory_needs_no_repair(disk):
    plan = plan_repair(copy_of(disk), "d")
    assert not plan.is_needed
    with pytest.raises(ValueError, match="nothing is wrong"):
        execute_plan(copy_of(disk), plan, recovery_id=7, aside="damaged-1")


class PowerCut(Exception):
    pass


@pytest.mark.slow
def test_every_crash_of_a_repair_leaves_a_directory_that_is_refused_or_repaired(disk):
    """A directory that may have been changed has a recovery id."""
    damaged = copy_of(disk)
    segments = sorted(name for name in disk.list_directory("d") if name.endswith(".segment"))
    flip(damaged, f"d/{segments[1]}", SECTOR_BYTES + 80)
    flip(damaged, "d/hard_state", 30)
    damaged = powered_off(damaged, written=True)
    done = damaged.after_crash(())
    repair(done)
    expected = entries_of(done)
    whole_count, rng, states = done.calls, random.Random(3), 0
    for call in range(1, whole_count + 1):
        at_cut = damaged.after_crash(())
        at_cut.calls = 0

        def cut(_: str, disk: CrashDisk = at_cut, call: int = call) -> None:
            if disk.calls == call:
                raise PowerCut

        at_cut.on_call = cut
        try:
            repair(at_cut)
        except PowerCut:
            pass
        for kept in at_cut.crash_choices(rng, 3):
            crashed = at_cut.after_crash(kept)
            crashed.on_call = lambda _: None
            states += 1
            try:
                entries = entries_of(crashed.after_crash(()))
            except LogDamaged:
                repair(crashed)
                entries = entries_of(crashed)
            assert entries == expected
            assert opened("d", filesystem=crashed).hard_state.load().recovery_id == 7
    assert states > 40


def test_a_log_of_which_nothing_is_left_starts_over_after_its_base(disk):
    for keep_base in (True, False):
        damaged = copy_of(disk)
        storage = opened("d", filesystem=damaged)
        index = storage.log.last_index - 3
        storage.log.compact_to(LogBase(index=index, term=storage.log.term_runs()[-1].term))
        storage.close()
        for name in damaged.list_directory("d"):
            if name.endswith(".segment"):
                damaged.names.pop(f"d/{name}")
        if not keep_base:
            damaged.names.pop("d/base")
            assert plan_repair(damaged, "d").impossible or plan_repair(damaged, "d").cut_from == 1
            continue
        plan = repair(damaged)
        assert plan.cut_from == index + 1
        storage = opened("d", filesystem=damaged)
        assert (storage.log.first_index, storage.log.last_index) == (index + 1, index)
        assert storage.hard_state.load().recovery_id == 7


def test_damage_at_or_before_the_base_leaves_nothing_after_it(disk):
    """Entries behind the damage need others that the log does not hold. So the node fetches them again."""
    damaged = copy_of(disk)
    log = opened("d", filesystem=damaged).log
    table, position = log._open.table, log._open.table.positions[0]
    log.compact_to(LogBase(index=table.firsts[1], term=log.term_runs()[-1].term))
    path = log._open.path
    flip(damaged, path, position * SECTOR_BYTES + 90)
    plan = repair(damaged)
    assert plan.restarts
    storage = opened("d", filesystem=damaged)
    assert storage.log.first_index == storage.log.last_index + 1 == table.firsts[1] + 1
    assert f"d/damaged-1/{path.removeprefix('d/')}" in damaged.names


def test_a_log_that_starts_over_keeps_no_segment_of_an_unfinished_compaction():
    """Such a segment would leave a gap before the new one, and the repaired directory would be refused."""
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    for index in range(1, 100, 10):
        storage.log.append(batch(index, count=10, size=100))
    storage.log.sync()
    with patch.object(storage.log, "_remove"):  # the power fails before the segments are removed
        storage.log.compact_to(base_at(storage.log, 95))
    damaged = powered_off(disk)
    flip(damaged, newest(damaged), SECTOR_BYTES + 100)
    assert repair(damaged).restarts
    assert entries_of(damaged) == []
