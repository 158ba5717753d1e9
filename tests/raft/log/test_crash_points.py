"""No crash breaks a promise of storage. If a bug is planted, the exploration finds it."""

import io
import json

import pytest

from raftlog.raft.log import data_directory, hard_state, recovery, segment, segmented_log
from raftlog.raft.log.filesystem import SECTOR_BYTES
from raftlog.raft.log.hard_state import HARD_STATE_SLOTS
from raftlog.raft.log.log_base import BASE_SLOTS
from raftlog.raft.log.record import BadRecord
from raftlog.raft.log.scan import Scanner
from raftlog.raft.log.segmented_log import SegmentedLog
from raftlog.raft.log.slots import SlotFile
from tests.simulation import crash_points
from tests.simulation.crash_disk import CrashDisk, CrashFile

SEEDS = range(12)


def assert_found(words: str, *, operations: int = 30, samples: int = 8, first_seed: int = 0) -> None:
    """The exploration finds the planted bug: a broken promise whose text has these words, with one of the seeds.

    `first_seed` is tried before the others. It saves time where only few seeds find the bug.
    """
    others = set()
    for seed in (first_seed, *SEEDS):
        found = crash_points.explore(seed, operations, samples).violations
        if any(words in violation for violation in found):
            return
        others.update(found)
    pytest.fail(f"the planted bug was not found: no violation has the words {words!r}; others: {sorted(others)[:5]}")


def test_no_crash_in_a_short_history_breaks_a_promise():
    found = crash_points.explore(0, operations=15, samples=4)
    assert found.states > 100
    assert not found.violations


@pytest.mark.slow
def test_no_crash_breaks_a_promise():
    out = io.StringIO()
    code = crash_points.main(["--json", "--rounds", "2", "--operations", "30", "--samples", "8"], out)
    report = json.loads(out.getvalue())
    assert code == 0, report["violations"]
    assert report["states"] > 1000
    assert report["refused"] > 20


def test_log_that_does_not_sync_is_found(monkeypatch):
    def sync(self):
        self._open.synced = self._open.position

    monkeypatch.setattr(SegmentedLog, "sync", sync)
    assert_found("what was appended and synced after recovery is not there")


def save_without_sync(monkeypatch, slots):
    def save(self, value, *, is_new=True):
        if self.slots is slots and is_new:
            self.sequence, self.value = self.sequence + 1, value
            self.file.pwrite(slots.encode(self.sequence, value), self.sequence % 2 * slots.slot_bytes)
        else:
            original(self, value, is_new=is_new)

    original = SlotFile.save
    monkeypatch.setattr(SlotFile, "save", save)


@pytest.mark.slow
def test_hard_state_that_does_not_sync_is_found(monkeypatch):
    save_without_sync(monkeypatch, HARD_STATE_SLOTS)
    assert_found("hard state")


@pytest.mark.slow
def test_hard_state_that_goes_back_to_the_older_slot_is_found(monkeypatch):
    """An invalid slot may have held a vote, so the other slot must not replace it in silence (rule: torn or
    damaged)."""

    def read_hard_state(path, file):
        return max(slot for slot in HARD_STATE_SLOTS.read(path, file) if slot is not None)

    monkeypatch.setattr(hard_state, "read_hard_state", read_hard_state)
    assert_found("not refused", operations=60, samples=1)


@pytest.mark.slow
def test_recovery_that_leaves_a_torn_tail_in_place_is_found(monkeypatch):
    monkeypatch.setattr(recovery, "zero_sectors", lambda file, start, end: None)
    assert_found("not a record's beginning")


@pytest.mark.slow
def test_recovery_that_does_not_rewrite_the_last_group_is_found(monkeypatch):
    """After a failed sync its pages count as clean. So another sync makes nothing durable unless they are written
    again."""

    def repair(scanner, segment, last_synced):
        original(scanner, segment, segment.position)

    original = recovery._repair
    monkeypatch.setattr(recovery, "_repair", repair)
    assert_found("a second crash after recovery lost")


@pytest.mark.slow
def test_segment_that_is_published_without_syncing_the_directory_is_found(monkeypatch):
    def publish(filesystem, directory, sequence, first_index):
        path = f"{directory}/{segment.segment_name(sequence=sequence, first_index=first_index)}"
        filesystem.rename(path + ".new", path)
        return path

    monkeypatch.setattr(segmented_log, "publish_segment", publish)
    assert_found("were durable and are gone")


@pytest.mark.slow
def test_segment_that_is_never_sealed_is_found(monkeypatch):
    """Only the newest segment may be unfinished."""
    monkeypatch.setattr(SegmentedLog, "_seal", lambda self, *arguments: None)
    assert_found("the seal of the segment is missing")


@pytest.mark.slow
def test_truncation_kept_in_memory_only_is_found(monkeypatch):
    def truncate_from(self, index):
        self._contents.cut(index)
        self._open.table = self._open.table.cut(index)
        self._open.first_index = min(self._open.first_index, index)
        self._publish()

    monkeypatch.setattr(SegmentedLog, "truncate_from", truncate_from)
    assert_found("LogDamaged")


@pytest.mark.slow
def test_compaction_that_removes_before_it_decides_is_found(monkeypatch):
    """A missing segment counts as damage unless the base says that it is not needed."""

    def save_base(self, base, oldest):
        paths = [segment.path for segment in self._contents.sealed if segment.sequence < oldest]
        if oldest <= self._open.sequence:
            self._remove(paths)
        original(self, base, oldest)

    original = SegmentedLog._save_base
    monkeypatch.setattr(SegmentedLog, "_save_base", save_base)
    monkeypatch.setattr(SegmentedLog, "_remove", remove_what_is_there)
    assert_found("is missing")


def remove_what_is_there(self, paths):
    recovery.remove_segments(
        self._filesystem, self._directory, [path for path in paths if self._filesystem.exists(path)]
    )


@pytest.mark.slow
def test_reset_that_removes_before_its_segment_is_published_is_found(monkeypatch):
    """Between the two there would be no log at all."""

    def publish(filesystem, directory, sequence, first_index):
        for name in filesystem.list_directory(directory):
            parsed = data_directory.parse_segment_name(name)
            if parsed is not None and resets:
                filesystem.remove(f"{directory}/{name}")
        return original(filesystem, directory, sequence, first_index)

    def reset_to(self, base):
        resets.append(base)
        try:
            original_reset(self, base)
        finally:
            resets.clear()

    resets: list[object] = []
    original, original_reset = segment.publish_segment, SegmentedLog.reset_to
    monkeypatch.setattr(segmented_log, "publish_segment", publish)
    monkeypatch.setattr(SegmentedLog, "reset_to", reset_to)
    monkeypatch.setattr(SegmentedLog, "_remove", remove_what_is_there)
    assert_found("no segment", first_seed=5)


@pytest.mark.slow
def test_base_that_does_not_sync_is_found(monkeypatch):
    save_without_sync(monkeypatch, BASE_SLOTS)
    assert_found("is none of")


@pytest.mark.slow
def test_reset_that_publishes_its_segment_before_the_decision_is_durable_is_found(monkeypatch):
    """A crash between the two would find segments of two logs that do not belong together."""

    def reset_to(self, base):
        old = self._open
        new = self._create(old.sequence + 1, base.index + 1, old.sequence + 1, self._next_sectors())
        self._publish_segment(new)  # these two lines are exchanged
        self._save_base(base, new.sequence)
        unneeded = [*(segment.path for segment in self._contents.sealed), old.path]
        self._contents, self._unclean, self._open = segmented_log.LogContents(), [], new
        self._publish()
        self._remove(unneeded)

    monkeypatch.setattr(SegmentedLog, "reset_to", reset_to)
    assert_found("the seal of the segment is missing")


def test_command_reports_a_violation_with_how_to_replay_it(monkeypatch):
    monkeypatch.setattr(SegmentedLog, "sync", lambda self: None)
    out = io.StringIO()
    assert crash_points.main(["--seed", "3", "--rounds", "1", "--operations", "10"], out) == 1
    assert "VIOLATION" in out.getvalue()
    assert "crash_points --seed 3 --rounds 1 --operations 10" in out.getvalue()


@pytest.mark.slow
def test_torn_tail_taken_for_damage_is_found(monkeypatch):
    original = Scanner.scan_tail

    def scan_tail(self):
        yield from original(self)
        if self.is_torn:
            yield self.position, "strict"

    monkeypatch.setattr(Scanner, "scan_tail", scan_tail)
    assert_found("LogDamaged")


@pytest.mark.slow
def test_damaged_tail_that_is_silently_cut_is_found(monkeypatch):
    """A complete batch with a wrong checksum is damage, at the tail too (rule: torn or damaged)."""

    def next_record(self):
        try:
            return original(self)
        except BadRecord:
            return None

    original = Scanner.next_record
    monkeypatch.setattr(Scanner, "next_record", next_record)
    assert_found("flipped", operations=60, samples=1)


@pytest.mark.slow
def test_remnants_of_a_write_without_room_are_found(monkeypatch):
    monkeypatch.setattr(SegmentedLog, "_clean", lambda self: None)
    assert_found("not a record's beginning")


def test_crash_disk_keeps_exactly_the_chosen_changes():
    disk = CrashDisk()
    file = disk.create("d/a", 2 * SECTOR_BYTES)
    disk.sync_directory("d")
    file.sync()
    file.pwrite(b"1" * 2 * SECTOR_BYTES, 0)
    disk.rename("d/a", "d/b")
    assert disk.pending_count() == 3
    state = disk.after_crash((False, True, False))
    assert state.list_directory("d") == ["a"]
    assert state.open("d/a").pread(2 * SECTOR_BYTES, 0) == bytes(SECTOR_BYTES) + b"1" * SECTOR_BYTES
    assert disk.after_crash((True, True, True)).list_directory("d") == ["b"]


def test_bytes_are_readable_and_not_durable_after_a_failed_sync():
    disk = CrashDisk()
    file = disk.create("d/a", SECTOR_BYTES)
    file.sync()
    disk.sync_directory("d")
    file.pwrite(b"x" * SECTOR_BYTES, 0)
    killed = disk.clone()
    killed.inodes[1].pending.clear()
    assert killed.open("d/a").pread(SECTOR_BYTES, 0) == b"x" * SECTOR_BYTES
    assert killed.after_crash(()).open("d/a").pread(SECTOR_BYTES, 0) == bytes(SECTOR_BYTES)


def test_changes_are_pending_until_the_sync():
    disk = CrashDisk()
    file = disk.create("d/a", 0)
    assert isinstance(file, CrashFile)
    before = disk.pending_count()
    file.pwrite(b"1234", 0)
    assert disk.pending_count() == before + 1
    file.sync()
    assert disk.pending_count() == 1
