"""The log and the hard state in memory forget unsynced writes at a crash, and nothing else."""

import pytest

from raftlog.exceptions.storage import DiskFull, LogCompacted, LogTruncated, StorageFailed
from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.state import HardState, TermRun
from tests.raft.log.helpers import batch, compact, configuration_batch
from tests.raft.log.memory import MemoryHardState, MemoryLog


def test_a_crash_forgets_unsynced_entries():
    log = MemoryLog()
    log.append(batch(1, count=3))
    log.sync()
    log.append(batch(4, count=4))
    log.crash(surviving=1)
    assert log.last_index == 4
    assert log.read(1, 9, max_bytes=1 << 20) == batch(1, count=4)
    log.append(batch(5, count=1))
    log.crash()
    assert log.last_index == 4


def test_truncation_is_durable():
    log = MemoryLog()
    log.append(batch(1, count=5))
    log.truncate_from(3)
    log.crash()
    assert log.last_index == 2
    with pytest.raises(LogTruncated):
        log.read(3, 3, max_bytes=10)


def test_reads_are_limited_and_runs_are_joined():
    log = MemoryLog()
    log.append(EntryBatch(1, [Run(count=1, term=1, log_time=1), Run(count=1, term=1, log_time=2)], [b"\3a", b"\3b"]))
    log.append(EntryBatch(3, [Run(count=1, term=1, log_time=2)], [b"\3c"]))
    assert log.read(1, 3, max_bytes=100).runs == [Run(count=1, term=1, log_time=1), Run(count=2, term=1, log_time=2)]
    assert log.read(1, 3, max_bytes=1).last_index == 1
    assert log.read(1, 3, max_bytes=4).last_index == 2


def test_a_compacted_log_begins_after_its_base():
    log = MemoryLog()
    log.append(batch(1, count=5, term=2))
    assert compact(log, 3) == 4
    assert log.term_runs() == [TermRun(first_index=4, term=2)]
    with pytest.raises(LogCompacted):
        log.read(3, 4, max_bytes=10)


def test_the_log_lists_the_indices_of_configurations():
    log = MemoryLog()
    log.append(batch(1, count=1))
    log.append(configuration_batch(2, "x"))
    assert log.configuration_indices() == [2]


def test_a_full_or_failed_log_refuses_writes():
    log = MemoryLog()
    log.is_full = True
    with pytest.raises(DiskFull):
        log.append(batch(1, count=1))
    log.is_full = False
    log.append(batch(1, count=1))
    log.fails = True
    with pytest.raises(StorageFailed):
        log.sync()
    log.fails = False
    with pytest.raises(StorageFailed):
        log.append(batch(2, count=1))
    log.crash()
    assert log.last_index == 0


def test_hard_state_is_saved_or_fails():
    store = MemoryHardState()
    store.save(HardState(current_term=1, voted_for="n1"))
    store.fails = True
    with pytest.raises(StorageFailed):
        store.save(HardState(current_term=2, voted_for="n1"))
    store.crash()
    assert store.load() == HardState(current_term=1, voted_for="n1")
