"""A data directory with a log, which tests copy and damage."""

import pytest

from raftlog.raft.consensus.state import HardState
from tests.raft.log.helpers import all_entries, batch, configuration_batch, opened, powered_off
from tests.simulation.crash_disk import CrashDisk


@pytest.fixture(scope="module")
def disk():
    """Three sealed segments and an open one, with truncations, configurations and a hard state."""
    disk = CrashDisk()
    storage = opened("d", filesystem=disk, cluster="shop")
    log = storage.log
    log.append(configuration_batch(1, "c"))
    for term in range(1, 14):
        log.append(batch(log.last_index + 1, count=3, size=30 * term, term=term))
        log.append(batch(log.last_index + 1, count=1, size=700, term=term))
        log.sync()
        if term % 4 == 0:
            log.truncate_from(log.last_index - 1)
    storage.hard_state.save(HardState(current_term=13, voted_for="n2"))
    storage.set_cluster_id("cd" * 16)
    assert len(disk.list_directory("d")) >= 6
    return powered_off(disk, written=True)


def contents(disk):
    storage = opened("d", filesystem=disk)
    log = storage.log
    index = log.term_runs(), log.configuration_indices(), log.first_index
    return all_entries(log), index, storage.hard_state.load(), storage.metadata


def newest(disk):
    return "d/" + max(name for name in disk.list_directory("d") if name.endswith(".segment"))


def copy_of(disk):
    return disk.after_crash(())


def data_of(disk, path):
    return disk.inodes[disk.names[path]].seen
