"""A node compacts its log when that passes a limit. It keeps all entries that it or another node may need."""

import threading
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock, patch

import pytest

from raftlog.conf import load_settings
from raftlog.exceptions.apply import ApplyStopped
from raftlog.exceptions.storage import DiskFull, SnapshotError
from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.extension import Cause, Extension
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.raft.log.storage import open_storage
from raftlog.raft.server import snapshots
from raftlog.snapshots.compact import Compactor, LogFile, keep_from, why_compact
from raftlog.snapshots.component import log_files
from raftlog.snapshots.heal import refuse_lost
from raftlog.snapshots.requests import CompactLog
from raftlog.utils import clock
from tests.snapshots.cluster import SnapshotCluster

FILES = [LogFile(first_index, bytes=100, age=61 - first_index) for first_index in (1, 11, 31, 41)]
LAST_INDEX = 50


@pytest.mark.parametrize(
    ("max_bytes", "max_entries", "age", "reason"),
    [(400, 50, 60, ""), (399, 50, 60, "400 bytes"), (400, 49, 60, "50 entries"), (400, 50, 59, "entries 60 s old")],
)
def test_the_log_is_compacted_where_it_passes_one_of_three_limits(max_bytes, max_entries, age, reason, monkeypatch):
    monkeypatch.setattr("raftlog.snapshots.compact.COMPACT_LOG_ENTRIES", max_entries)
    settings = SimpleNamespace(compact_log_bytes=max_bytes, compact_log_age=age)
    assert why_compact(settings, FILES, LAST_INDEX) == reason


@pytest.mark.parametrize(
    ("keep_bytes", "keep_entries", "first_kept"),
    [(0, 0, 51), (1, 0, 41), (100, 0, 41), (101, 0, 31), (0, 15, 31), (101, 15, 31), (100, 10, 41), (10_000, 0, 1)],
)
def test_compaction_keeps_a_minimum_of_bytes_and_entries(keep_bytes, keep_entries, first_kept):
    """It keeps whole files until they have `keep_bytes` and `keep_entries`."""
    settings = SimpleNamespace(
        keep_log_bytes=keep_bytes, keep_log_entries=keep_entries, compact_log_bytes=400, compact_log_age=60
    )
    assert keep_from(settings, FILES, LAST_INDEX) == first_kept


@pytest.mark.parametrize(
    ("max_bytes", "age", "first_kept"), [(399, 60, 11), (250, 60, 31), (400, 49, 31), (400, 1, 51)]
)
def test_the_limits_in_bytes_and_age_win_over_what_is_to_be_kept(max_bytes, age, first_kept):
    settings = SimpleNamespace(
        keep_log_bytes=999, keep_log_entries=999, compact_log_bytes=max_bytes, compact_log_age=age
    )
    assert keep_from(settings, FILES, LAST_INDEX) == first_kept


@pytest.fixture
def cluster(tmp_path):
    with SnapshotCluster(3, tmp_path) as made:
        made.write(100)
        made.wait_equal()
        yield made


def test_the_log_continues_after_it_was_compacted(cluster):
    cluster.compact("a", "b", "c")
    assert all(store.first_index == store.last_index + 1 for store in cluster.log_stores.values())
    cluster.write(5)
    cluster.wait_equal()
    assert all(len(machine.applied) >= 105 for machine in cluster.machines.values())


def test_the_log_is_compacted_while_entries_are_written(cluster):
    """The log-sync thread waits for the compaction, and nothing is written meanwhile."""
    for _ in range(10):
        cluster.write(20)
        cluster.compactors[cluster.leader()].compact_if_due()
    cluster.wait_equal()


def test_compaction_keeps_entries_that_the_database_could_lose(cluster):
    """The database is durable only up to entry 40. The log keeps the entries after that."""
    compactor = cluster.compactors["a"]
    compactor._make_durable = lambda: 40
    assert compactor.compact_if_due() == 40


def test_compaction_keeps_entries_that_another_part_needs(cluster):
    """Another node may still need the entries after 30."""
    compactor = cluster.compactors["a"]
    compactor.floors += [lambda: 60, lambda: 30]
    assert compactor.compact_if_due() == 30
    assert compactor.compact_if_due() == 0


def test_a_compaction_that_found_the_disk_full_is_tried_again(cluster):
    """A full disk has no room for a newer segment, so the next attempt has the same base."""
    compactor, store = cluster.compactors["a"], cluster.log_stores["a"]
    compactor.floors.append(lambda: 30)
    with patch.object(store, "compact_to", side_effect=DiskFull("no room")):
        assert compactor.compact_if_due() == 0
    assert compactor.compact_if_due() == store.base.index == 30


def test_compaction_fails_if_the_database_cannot_be_made_durable(cluster):
    compactor = cluster.compactors["a"]

    def fail():
        raise SnapshotError("the disk is ill")

    compactor._make_durable = fail
    with pytest.raises(SnapshotError):
        compactor.compact_if_due()


def test_an_only_member_without_its_database_gets_an_error_with_the_ways_out(tmp_path):
    with SnapshotCluster(1, tmp_path) as cluster:
        cluster.write(20)
        cluster.wait_equal()
        raft = cluster.raft("a")
        refuse_lost(raft, 0)  # the log can still rebuild the database
        cluster.compact("a")
        refuse_lost(raft, raft.log.base.index)
        with pytest.raises(ApplyStopped, match="raft restore"):
            refuse_lost(raft, 3)


BEGAN_AT = 1_800_000_000 * 10**6


@pytest.fixture
def quiet(tmp_path, monkeypatch):
    """A node's compactor with the default settings, and a log on disk whose only file has a secret."""
    storage = open_storage(tmp_path, node_id="a", cluster="c", new_incarnation="i", segment_bytes=65_536)
    # As in a real cluster, the first entry has no log time.
    storage.log.append(EntryBatch(1, [Run(1, 1, 0), Run(2, 1, BEGAN_AT)], [b"\0a secret"] * 3))
    storage.log.sync()
    raft = Mock(last_applied=3, progress={}, compaction_floor=lambda now: 3, settings=RaftSettings())
    raft.extension = Extension()
    raft.log = Mock(stable_index=3, window_first=4, base=LogBase())
    raft.base_at = lambda index: LogBase(index, 1)
    raft.is_silent_learner = lambda peer, now: False
    state = MagicMock(raft=raft, log_store=storage.log, log_writer_busy=False, stopping=False)
    state.end_log_write = lambda *_, **__: setattr(state, "log_writer_busy", False)
    state.monitor.monotonic, state.settle = lambda: 100.0, lambda now: []
    made = Compactor(state, load_settings(), lambda: log_files(storage), lambda: 3, threading.Event())
    made.days = 0
    monkeypatch.setattr(clock, "wall_microseconds", lambda: BEGAN_AT + made.days * 86_400 * 10**6)
    yield made
    storage.close()


def has_secret(directory):
    return any(b"a secret" in file.read_bytes() for file in directory.glob("log-*"))


def test_a_quiet_site_seals_its_only_file_and_removes_it_at_the_age_limit(quiet, tmp_path):
    seen = []
    for quiet.days in (3, 4, 6, 8, 20):
        seen.append((quiet.compact_if_due(), quiet.status().files, has_secret(tmp_path)))
    assert seen == [(0, 1, True), (0, 2, True), (0, 2, True), (3, 1, False), (0, 1, False)]


def test_a_log_that_is_larger_than_the_free_space_is_compacted_as_far_as_followers_allow(quiet):
    follower = quiet._state.raft.progress["b"] = Mock(match_index=2, acked_at=99.0)
    quiet._state.log_store.seal()
    assert quiet.compact_if_due() == 0
    quiet._free_space = lambda: 1000
    assert (quiet.compact_if_due(), quiet.status().kept_for) == (0, "a follower that is catching up")
    follower.match_index = 3
    assert quiet.compact_if_due() == 3


def test_a_request_waits_for_a_running_follower_but_not_for_one_that_is_down(quiet, tmp_path):
    follower = quiet._state.raft.progress["b"] = Mock(match_index=2, acked_at=99.0)
    quiet.compact_soon(CompactLog(2))
    assert (quiet.compact_if_due(), quiet.status().kept_for) == (0, "a follower that is catching up")
    follower.acked_at = 0.0
    assert (quiet.compact_if_due(), quiet.status().first_index, has_secret(tmp_path)) == (3, 4, False)


def test_the_base_has_the_time_of_its_own_entry_although_that_has_left_memory(quiet):
    quiet.compact_soon(CompactLog(3))
    assert quiet.compact_if_due() == 3
    assert quiet._state.log_store.base.log_time == BEGAN_AT


@pytest.mark.parametrize(("extension", "base_index"), [(0.0, 5), (6.0, 3)])
def test_a_log_on_a_slow_disk_is_compacted_one_segment_at_a_time(quiet, extension, base_index):
    state = quiet._state
    for index in (4, 5):
        state.log_store.seal()
        state.log_store.append(EntryBatch(index, [Run(1, 1, BEGAN_AT)], [b"\0"]))
    state.log_store.seal()
    state.raft.log.stable_index, state.raft.compaction_floor = 5, lambda now: 5
    state.raft.extension.require(extension, Cause.SLOW_DISK, state.monitor.monotonic())
    assert snapshots.compact(state, 5) == base_index
