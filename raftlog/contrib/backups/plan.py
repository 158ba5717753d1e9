"""Finds the backup and the archived entries that lead to the goal of a restore, or refuses (rule: restore goals)."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import NamedTuple

from raftlog.contrib.backups.archive import Keys
from raftlog.contrib.backups.errors import BackupError, DamagedFile
from raftlog.contrib.backups.histories import StoredHistory, find_histories
from raftlog.contrib.backups.names import StoredSnapshot
from raftlog.contrib.backups.store import BackupStore
from raftlog.operations.inspection.committed_log import LogPosition
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.utils.times import format_log_time


@dataclass(frozen=True, slots=True)
class Goal:
    """Where a restore stops: the last entry within both limits, if set. `time` is in microseconds since the epoch."""

    index: int | None = None
    time: int | None = None
    backup: str = ""  # the name of the backup to start from, instead of the newest one before that entry


class UnreachableGoal(BackupError):
    """The files do not lead to the goal. A restore can reach the entry `index` of `cluster_id` instead."""

    def __init__(self, message: str, cluster_id: str, index: int) -> None:
        super().__init__(message, cluster_id, index)
        self.cluster_id = cluster_id
        self.index = index

    def __str__(self) -> str:
        return str(self.args[0])


class _NoBackup(BackupError):
    """A cluster has only an archive."""


class ArchiveRange(NamedTuple):
    history: StoredHistory
    previous: LogPosition
    last_index: int


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """A backup in `store`, and the consecutive ranges of entries that follow it."""

    store: BackupStore
    snapshot: StoredSnapshot
    ranges: tuple[ArchiveRange, ...]

    @property
    def last_index(self) -> int:
        return self.ranges[-1].last_index

    def entries(self, keys: Keys) -> Iterator[EntryBatch]:
        """Yield the archived entries that follow the backup.

        Raises UnreachableGoal if a file is damaged, another BackupError, or WrongSignature.
        """
        for history, previous, last_index in self.ranges:
            reached = previous
            try:
                for batch in history.entries(previous, last_index, keys):
                    yield batch
                    reached = LogPosition.in_batch(batch, batch.last_index)
            except DamagedFile as error:
                raise _refusal(str(error).rstrip("."), history.store, reached) from error


def plan_restore(history: StoredHistory, goal: Goal, keys: Keys, earlier: Sequence[BackupStore] = ()) -> RestorePlan:
    """Return the backup and the archived entries that lead to the goal.

    `earlier` are the related clusters that were founded before this one, the newest first.

    Raises UnreachableGoal, another BackupError, or WrongSignature.
    """
    snapshots = [snapshot for snapshot in history.snapshots if goal.backup in ("", snapshot.name)]
    if goal.backup:
        earlier = ()
        if not snapshots:
            raise BackupError(
                f"there is no backup {goal.backup} in {history.store.directory}: see `raft backup --list`"
            )
    limits = [] if goal.index is None else [goal.index]
    if goal.time is not None:
        last, doubt = _last_entry_at(history, goal.time, keys)
        if doubt and (goal.index is None or goal.index > last.index):
            _plan_to(last.index, history, snapshots, earlier)  # offer only an entry that can be restored
            raise _refusal(doubt, history.store, last)
        limits.append(last.index)
    end = max(file.last.index for file in history.pieces + snapshots)
    return _plan_to(min(limits, default=end), history, snapshots, earlier)


def _last_entry_at(history: StoredHistory, time: int, keys: Keys) -> tuple[LogPosition, str]:
    """Return the last stored entry up to `time`, and the reason why the cluster may have had later ones, or ""."""
    positions = history.positions.values()
    last = max((position for position in positions if position.log_time <= time), default=None)
    if last is None:
        raise _before_all_backups(history, history.snapshots)
    try:
        for batch in history.entries(last, history.archived_until(last).index, keys):
            for run in batch.runs:
                if run.log_time <= time:
                    last = LogPosition(last.index + run.count, run.term, run.log_time)
                else:
                    return last, _doubt_about_time(history, last, run.log_time)
    except DamagedFile as error:
        return last, str(error).rstrip(".")
    if last != history.last:
        return last, _describe_gap(history, last)
    return last, (
        f"{history.store.directory} has no entry after {format_log_time(time)}, so writes from before that time may be "
        "missing. If the old hosts still have them, start their nodes with ARCHIVE_INTERVAL and stop them again"
    )


def _doubt_about_time(history: StoredHistory, last: LogPosition, next_time: int) -> str:
    """Return why `next_time`, the log time of the entry after `last`, may be wrong, or ""."""
    earlier = [each for each in history.positions.values() if each.index > last.index and each.log_time < next_time]
    if not earlier:
        return ""
    first = min(earlier)
    if first.index <= history.archived_until(last).index:
        return f"the times after entry {last.index} are wrong, because log time was set back later"
    return (
        f"entry {first.index} has an earlier time than entry {last.index + 1}, and the archive does not lead to it. "
        "If a copy of the cluster has stored it, the command below restores exactly the requested time. Otherwise, "
        f"log time was set back, and the times after entry {last.index} are wrong"
    )


def _plan_to(
    index: int, history: StoredHistory, snapshots: list[StoredSnapshot], earlier: Sequence[BackupStore]
) -> RestorePlan:
    if usable := [snapshot for snapshot in snapshots if snapshot.last.index <= index]:
        start, plan = usable[-1].last, RestorePlan(history.store, usable[-1], ())
    elif inherited := _plan_in_former_cluster(history, index, earlier):
        start, plan = inherited
    else:
        raise _before_all_backups(history, snapshots)
    end = history.archived_until(start)
    if end.index < index:
        too_short = f"the archive {history.store.directory} ends at entry {end.index}, before entry {index}"
        raise _refusal(too_short if end == history.last else _describe_gap(history, end), history.store, end)
    return replace(plan, ranges=(*plan.ranges, ArchiveRange(history, start, index)))


def _plan_in_former_cluster(
    history: StoredHistory, index: int, earlier: Sequence[BackupStore]
) -> tuple[LogPosition, RestorePlan] | None:
    """Return an entry that this history shares with a former cluster, and the plan up to that entry, or None.

    Until a cluster has made a backup, its archive continues the files of a former cluster.
    """
    for number, store in enumerate(earlier, 1):
        for former in find_histories(store, store.listing()):
            for snapshot in reversed(former.snapshots):
                if snapshot.last.index <= index and history.contains(snapshot.last):
                    return snapshot.last, RestorePlan(store, snapshot, ())
            if history.first.index <= index and former.contains(history.first):
                with suppress(UnreachableGoal, _NoBackup):
                    return history.first, _plan_to(history.first.index, former, former.snapshots, earlier[number:])
    return None


def _describe_gap(history: StoredHistory, last: LogPosition) -> str:
    next_index = min(index for index in history.positions if index > last.index)
    return f"entries {last.index + 1}-{next_index} are not in the archive {history.store.directory}"


def _before_all_backups(history: StoredHistory, snapshots: list[StoredSnapshot]) -> BackupError:
    if not snapshots:
        return _NoBackup(
            f"there is no backup in {history.store.directory}, and its archive cannot be restored without one. Choose "
            "another cluster from `raft backup --list` with --cluster-id"
        )
    text = f"{snapshots[0].name} was made after the requested point, and no earlier backup leads there"
    return _refusal(text, history.store, snapshots[0].last, is_first=True)


def _refusal(reason: str, store: BackupStore, nearest: LogPosition, *, is_first: bool = False) -> UnreachableGoal:
    message = (
        f"{reason}. The {'first' if is_first else 'last'} time that can be restored is "
        f"{format_log_time(nearest.log_time)} (entry {nearest.index})."
    )
    return UnreachableGoal(message, store.cluster_id, nearest.index)
