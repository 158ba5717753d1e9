"""The log on disk keeps what LogStore promises."""

import os
import threading
from contextlib import closing

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftlog.exceptions.consensus import InvalidEntry
from raftlog.exceptions.storage import LogCompacted, LogTruncated, StorageFailed
from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import TermRun
from raftlog.raft.log.storage import open_for_reading, open_storage
from tests.raft.log.helpers import all_entries, base_at, batch, compact, configuration_batch, opened, powered_off
from tests.raft.log.memory import MemoryLog
from tests.simulation.crash_disk import CrashDisk


@pytest.fixture
def storage(tmp_path):
    storage = opened(tmp_path)
    yield storage
    storage.close()


def test_an_empty_log_begins_at_1_and_ends_at_0(storage):
    log = storage.log
    assert (log.first_index, log.last_index) == (1, 0)
    assert log.term_runs() == []
    with pytest.raises(LogTruncated, match="ends at 0"):
        log.read(1, 1, max_bytes=1)


def test_appended_entries_are_read_also_after_reopening(tmp_path, storage):
    first = EntryBatch(
        1, [Run(count=2, term=1, log_time=5), Run(count=1, term=3, log_time=9)], [b"\x03a", b"\x03b", b"\x00"]
    )
    storage.log.append(first)
    storage.log.append(batch(4, count=100, term=3, log_time=9))
    storage.log.sync()
    assert storage.log.read(1, 3, max_bytes=10_000) == first
    assert storage.log.term_runs() == [TermRun(first_index=1, term=1), TermRun(first_index=3, term=3)]
    entries = all_entries(storage.log)
    storage.close()
    storage = opened(tmp_path)
    assert all_entries(storage.log) == entries
    assert storage.log.term_runs() == [TermRun(first_index=1, term=1), TermRun(first_index=3, term=3)]
    assert storage.log.torn == ""
    storage.close()


def test_read_gives_at_least_one_entry_and_stops_at_max_bytes(storage):
    log = storage.log
    log.append(batch(1, count=10, size=99))
    log.append(batch(11, count=10, size=99))
    assert log.read(3, 20, max_bytes=0).last_index == 3
    assert log.read(3, 20, max_bytes=250).last_index == 4
    assert log.read(3, 20, max_bytes=1000).last_index == 12
    assert log.read(3, 8, max_bytes=1 << 20) == batch(3, count=6, size=99)
    assert log.read(3, 20, max_bytes=1 << 20) == batch(3, count=18, size=99)


def test_the_size_of_later_entries_is_bounded_across_segments_and_after_a_truncation(tmp_path):
    segment_bytes = 64 << 10
    with closing(opened(tmp_path, segment_bytes=segment_bytes)) as storage:
        log = storage.log
        assert log.bytes_after(0) == 0
        for first_index in range(1, 100, 2):
            log.append(batch(first_index, count=2, size=2999))
        log.truncate_from(98)
        for index in range(97):
            size = log.read(index + 1, 97, max_bytes=1 << 20).payload_bytes
            assert size <= log.bytes_after(index) <= 1.5 * size + segment_bytes
        assert log.bytes_after(97) == 0


def test_a_read_outside_of_the_log_raises(storage):
    storage.log.append(batch(1, count=3))
    with pytest.raises(LogCompacted):
        storage.log.read(0, 3, max_bytes=100)
    with pytest.raises(LogTruncated):
        storage.log.read(4, 5, max_bytes=100)
    assert storage.log.read(3, 99, max_bytes=100).last_index == 3


def test_segments_roll_and_are_read_across(tmp_path, storage):
    for index in range(1, 400, 4):
        storage.log.append(batch(index, count=4, size=200))
    assert len([name for name in os.listdir(tmp_path) if name.endswith(".segment")]) > 5
    assert all_entries(storage.log) == [(1, 1000, payload) for payload in batch(1, count=400, size=200).payloads]
    assert storage.log.read(1, 400, max_bytes=1 << 20) == batch(1, count=400, size=200)


def test_every_segment_file_has_the_size_it_was_made_with(tmp_path, storage):
    for index in range(1, 100, 4):
        storage.log.append(batch(index, count=4, size=200))
    sizes = {os.path.getsize(tmp_path / name) for name in os.listdir(tmp_path) if name.endswith(".segment")}
    assert sizes == {8192}


def test_batch_larger_than_a_segment_gets_one_of_its_own(tmp_path, storage):
    log = storage.log
    log.append(batch(1, count=1))
    log.append(batch(2, count=3, size=30_000))
    log.append(batch(5, count=1))
    log.sync()
    expected = [*batch(1, count=1).payloads, *batch(2, count=3, size=30_000).payloads, *batch(5, count=1).payloads]
    assert [payload for _, _, payload in all_entries(log)] == expected
    storage.close()
    storage = opened(tmp_path)
    assert [payload for _, _, payload in all_entries(storage.log)] == expected
    storage.close()


def test_batch_must_follow_the_last_entry_and_its_term(storage):
    storage.log.append(batch(1, count=2, term=4))
    with pytest.raises(ValueError, match="does not follow entry 2"):
        storage.log.append(batch(4, count=1, term=4))
    with pytest.raises(ValueError, match="does not follow term 4"):
        storage.log.append(batch(3, count=1, term=3))
    storage.log.append(batch(3, count=0))
    assert storage.log.last_index == 2


@pytest.mark.parametrize(
    "bad",
    [
        EntryBatch(1, [Run(count=2, term=1, log_time=1)], [b"\x03"]),
        EntryBatch(1, [Run(count=1, term=0, log_time=1)], [b"\x03"]),
        EntryBatch(1, [Run(count=1, term=2, log_time=1), Run(count=1, term=1, log_time=1)], [b"\x03", b"\x03"]),
        EntryBatch(1, [Run(count=1, term=1, log_time=2), Run(count=1, term=1, log_time=1)], [b"\x03", b"\x03"]),
        EntryBatch(1, [Run(count=1, term=1, log_time=1)], [b""]),
        EntryBatch(1, [Run(count=1, term=1, log_time=1)], [b"\x63"]),
    ],
)
def test_batch_that_breaks_a_guarantee_is_refused_and_nothing_is_written(storage, bad):
    with pytest.raises(InvalidEntry):
        storage.log.append(bad)
    storage.log.append(batch(1, count=1))
    assert storage.log.last_index == 1


def test_configurations_are_found_also_after_reopening(tmp_path, storage):
    log = storage.log
    log.append(batch(1, count=2))
    log.append(configuration_batch(3, "first"))
    for index in range(4, 104, 10):
        log.append(batch(index, count=10, size=150))
    log.append(configuration_batch(104, "second"))
    log.sync()
    assert log.configuration_indices() == [3, 104]
    storage.close()
    storage = opened(tmp_path)
    assert storage.log.configuration_indices() == [3, 104]
    storage.log.truncate_from(104)
    assert storage.log.configuration_indices() == [3]
    storage.close()


def test_large_batch_is_written_in_pieces_with_one_write():
    disk = CrashDisk()
    storage = opened("d", filesystem=disk, segment_bytes=4 << 20)
    calls = disk.calls
    large = EntryBatch(
        1,
        [Run(count=7, term=1, log_time=1), Run(count=13, term=2, log_time=2)],
        batch(1, count=20, size=90_000).payloads,
    )
    storage.log.append(large)
    assert disk.calls == calls + 1
    assert len(storage.log._open.table.firsts) == 10
    assert storage.log.read(1, 20, max_bytes=4 << 20) == large
    assert storage.log.term_runs() == [TermRun(first_index=1, term=1), TermRun(first_index=8, term=2)]
    storage.log.sync()
    storage = opened("d", filesystem=powered_off(disk))
    assert storage.log.read(1, 20, max_bytes=4 << 20) == large
    assert storage.log.term_runs() == [TermRun(first_index=1, term=1), TermRun(first_index=8, term=2)]


@pytest.mark.parametrize("index", [1, 2, 7, 50, 199, 200])
def test_truncated_entries_never_come_back(tmp_path, storage, index):
    log = storage.log
    for first_index in range(1, 200, 10):
        log.append(batch(first_index, count=10, size=100))
    log.truncate_from(index)
    assert log.last_index == index - 1
    with pytest.raises(LogTruncated):
        log.read(index, 300, max_bytes=10)
    log.append(batch(index, count=5, size=333, term=2))
    log.sync()
    expected = [*batch(1, count=index - 1, size=100).payloads, *batch(index, count=5, size=333).payloads]
    assert [payload for _, _, payload in all_entries(log)] == expected
    storage.close()
    storage = opened(tmp_path)
    assert [payload for _, _, payload in all_entries(storage.log)] == expected
    runs = (
        [TermRun(first_index=1, term=1), TermRun(first_index=index, term=2)]
        if index > 1
        else [TermRun(first_index=1, term=2)]
    )
    assert storage.log.term_runs() == runs
    storage.close()


def test_truncation_behind_the_end_does_nothing(storage):
    storage.log.append(batch(1, count=3))
    storage.log.truncate_from(4)
    assert storage.log.last_index == 3


def test_compaction_removes_whole_old_segments(tmp_path, storage):
    log = storage.log
    for index in range(1, 200, 10):
        log.append(batch(index, count=10, size=100, term=index))
    log.sync()
    files = len(os.listdir(tmp_path))
    first_index = compact(log, 100)
    assert 50 < first_index <= 101
    assert log.first_index == first_index
    assert len(os.listdir(tmp_path)) < files
    with pytest.raises(LogCompacted, match=f"begins at {first_index}"):
        log.read(first_index - 1, 200, max_bytes=10)
    runs, entries = log.term_runs(), all_entries(log)
    assert runs[0].first_index == first_index
    storage.close()
    storage = opened(tmp_path)
    assert storage.log.first_index == first_index
    assert storage.log.term_runs() == runs
    assert all_entries(storage.log) == entries
    with pytest.raises(ValueError, match="begins at"):
        storage.log.truncate_from(first_index - 1)
    storage.close()


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs Linux' list of open files")
@pytest.mark.parametrize("remove", [lambda log: compact(log, 100), lambda log: log.reset_to(LogBase(500, 1))])
def test_removed_segments_are_closed_so_that_their_space_is_free(tmp_path, storage, remove):
    for index in range(1, 200, 10):
        storage.log.append(batch(index, count=10, size=100))
    all_entries(storage.log)
    remove(storage.log)
    held = [os.path.realpath(f"/proc/self/fd/{number}") for number in os.listdir("/proc/self/fd")]
    assert [path for path in held if path.startswith(str(tmp_path)) and path.endswith("(deleted)")] == []


def test_compaction_of_everything_keeps_the_open_segment(tmp_path, storage):
    for index in range(1, 200, 10):
        storage.log.append(batch(index, count=10, size=100))
    storage.log.sync()
    first_index = compact(storage.log, 200)
    assert first_index <= storage.log.last_index == 200
    storage.close()
    storage = opened(tmp_path)
    assert (storage.log.first_index, storage.log.last_index) == (first_index, 200)
    storage.close()


def test_log_that_was_truncated_and_compacted_to_nothing_has_no_terms():
    """Found by crash points (seed 106): recovery gave the term of a segment to be removed to a log without entries."""
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    storage.log.append(configuration_batch(1, "c"))
    storage.log.append(batch(2, count=9, size=300))
    storage.log.append(batch(11, count=10, size=300))
    storage.log.truncate_from(8)
    states = []
    disk.on_call = lambda call: states.append(powered_off(disk))
    assert compact(storage.log, 7) == 8
    assert len(states) == 4  # before writing the base, syncing it, removing the segment, syncing the directory
    for state in states[2:]:
        log = opened("d", filesystem=state).log
        assert (log.first_index, log.last_index) == (8, 7)
        assert (log.term_runs(), log.configuration_indices()) == ([], [])


def test_removal_of_segments_that_a_crash_interrupted_is_finished():
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    for index in range(1, 200, 10):
        storage.log.append(batch(index, count=10, size=100))
    storage.log.sync()
    states = []
    disk.on_call = lambda call: states.append(powered_off(disk))
    first_index = compact(storage.log, 100)
    states.append(powered_off(disk))
    found = [opened("d", filesystem=state).log.first_index for state in states]
    assert found == [1, 1, *[first_index] * (len(found) - 2)]
    assert len({tuple(state.list_directory("d")) for state in states[2:]}) == 1


def test_compaction_may_end_within_a_segment(tmp_path, storage):
    log = storage.log
    log.append(batch(1, count=10, term=3))
    log.append(configuration_batch(11, "c", term=4))
    log.append(batch(12, count=3, term=4))
    base = base_at(log, 12)
    log.compact_to(base)
    for again in range(2):
        assert (log.base, log.first_index, log.last_index) == (base, 13, 14)
        assert (log.term_runs(), log.configuration_indices()) == ([TermRun(first_index=13, term=4)], [])
        assert len(all_entries(log)) == 2
        with pytest.raises(LogCompacted):
            log.read(12, 14, max_bytes=10)
        if not again:
            storage.close()
            storage = opened(tmp_path)
            log = storage.log
    log.compact_to(LogBase(index=3, term=3))
    assert log.base == base  # never back
    with pytest.raises(ValueError, match="not in the log"):
        log.compact_to(LogBase(index=14, term=9))
    with pytest.raises(ValueError, match="not in the log"):
        log.compact_to(LogBase(index=15, term=4))
    storage.close()


def test_compactable_to_returns_the_end_of_a_whole_segment(storage):
    log = storage.log
    for index in range(1, 200, 10):
        log.append(batch(index, count=10, size=100))
    point = log.compactable_to(100)
    assert 50 < point <= 100
    assert log.compactable_to(point - 1) < point
    assert log.compactable_to(5) == 0
    log.compact_to(base_at(log, point))
    assert log.compactable_to(5) == point


def test_a_log_that_was_sealed_and_compacted_completely_continues_after_a_restart(tmp_path):
    for index in (1, 11):
        storage = open_storage(tmp_path, node_id="a", cluster="c", new_incarnation="i", segment_bytes=65_536)
        with closing(storage):
            log = storage.log
            assert (log.first_index, log.last_index) == (index, index - 1)
            log.append(batch(index, count=10, size=100))
            log.seal()
            log.seal()  # an empty file stays open
            assert len(list(tmp_path.glob("*.segment"))) == 2
            log.compact_to(base_at(log, log.compactable_to(index + 9)))
            assert len(list(tmp_path.glob("*.segment"))) == 1


def test_a_full_disk_can_be_compacted():
    """The file of the base has its full size from the beginning, so compacting needs no room."""
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    for index in range(1, 200, 10):
        storage.log.append(batch(index, count=10, size=100))
    storage.log.sync()
    creates = []
    disk.on_call = lambda call: creates.append(call) if call.startswith("create") else None
    compact(storage.log, 150)
    assert storage.log.first_index > 100
    assert creates == []


def test_a_log_that_was_reset_begins_after_its_base(tmp_path, storage):
    log = storage.log
    for index in range(1, 200, 10):
        log.append(batch(index, count=10, size=100, term=3))
    log.sync()
    base = LogBase(index=250, term=7, log_time=5000)
    log.reset_to(base)
    assert (log.base, log.first_index, log.last_index, log.term_runs()) == (base, 251, 250, [])
    assert sum(name.endswith(".segment") for name in os.listdir(tmp_path)) == 1
    with pytest.raises(ValueError, match="does not follow term 7"):
        log.append(batch(251, count=1, term=6))
    log.append(batch(251, count=2, term=7))
    log.sync()
    storage.close()
    storage = opened(tmp_path)
    assert (storage.log.base, storage.log.term_runs()) == (base, [TermRun(first_index=251, term=7)])
    assert len(all_entries(storage.log)) == 2
    storage.close()


def test_a_reader_sees_the_log_before_or_after_a_reset():
    """`raft log` beside a running node, at every call of the reset."""
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    storage.log.append(batch(1, count=20))
    storage.log.sync()
    states = []
    disk.on_call = lambda call: states.append(disk.clone())
    storage.log.reset_to(LogBase(index=30, term=2))
    states.append(disk.clone())
    seen = []
    for state in states:
        log = open_for_reading("d", state)
        seen.append((log.base.index, log.last_index, len(all_entries(log))))
    assert seen[0] == (0, 20, 20)
    assert seen[-1] == (30, 30, 0)
    assert set(seen) == {seen[0], seen[-1]}


def test_nothing_is_written_after_close(tmp_path, storage):
    storage.close()
    with pytest.raises(StorageFailed, match="closed"):
        storage.log.append(batch(1, count=1))
    with pytest.raises(StorageFailed, match="closed"):
        storage.hard_state.save(storage.hard_state.load())


def test_reads_beside_a_writer_return_the_appended_entries(storage):
    """Reader threads see either the old or the new entries of an index, never a mixture."""
    log = storage.log
    log.append(batch(1, count=50, size=100))
    problems, done = [], threading.Event()

    def read():
        while not done.is_set():
            try:
                found = log.read(1, log.last_index, max_bytes=3000)
            except LogTruncated:
                continue
            for index, payload in enumerate(found.payloads, found.first_index):
                if not payload.startswith(b"\x03%d:" % index):
                    problems.append((index, payload))

    threads = [threading.Thread(target=read, name=f"reader-{number}") for number in range(2)]
    for thread in threads:
        thread.start()
    for term in range(2, 60):
        log.append(batch(log.last_index + 1, count=5, size=term * 10, term=term))
        if term % 3 == 0:
            log.truncate_from(log.last_index - term % 13)
    done.set()
    for thread in threads:
        thread.join(10)
    assert problems == []


_operations = st.lists(
    st.one_of(
        st.tuples(st.just("append"), st.integers(1, 20), st.sampled_from([1, 50, 300, 5000])),
        st.tuples(st.just("truncate"), st.integers(0, 30)),
        st.tuples(st.just("compact"), st.integers(0, 60)),
        st.tuples(st.just("reset"), st.integers(0, 3)),
        st.tuples(st.just("reopen")),
    ),
    max_size=25,
)


@pytest.mark.slow
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(operations=_operations, seed=st.integers(0, 1 << 30))
def test_log_on_disk_behaves_like_its_twin_in_memory(operations, seed):
    disk = CrashDisk()
    storage = opened("d", filesystem=disk)
    twin = MemoryLog()
    for term, (name, *arguments) in enumerate(operations, 1):
        log = storage.log
        if name == "append":
            entries = batch(
                log.last_index + 1, count=arguments[0], size=arguments[1] + seed % 7, term=term, log_time=term
            )
            log.append(entries)
            twin.append(entries)
        elif name == "truncate":
            index = max(log.first_index, log.last_index - arguments[0])
            log.truncate_from(index)
            twin.truncate_from(index)
        elif name == "compact":
            index = min(log.last_index, log.first_index + arguments[0])
            if index > log.base.index:
                base = base_at(log, index)
                log.compact_to(base)
                twin.compact_to(base)
        elif name == "reset":
            base = LogBase(index=log.last_index + arguments[0], term=term, log_time=term)
            log.reset_to(base)
            twin.reset_to(base)
        else:
            log.sync()
            storage = opened("d", filesystem=powered_off(disk))
            disk = storage.filesystem
        log = storage.log
        assert (log.base, log.last_index) == (twin.base, twin.last_index)
        assert log.term_runs() == twin.term_runs()
        assert all_entries(log) == all_entries(twin)
