"""The rows at each time, and the times that must be restorable. This module uses no code of raftlog.

The oracle learns of uploads from the file server, and reads only the kind and the indexes from a file's name. It never
forgets an archived entry or one of the newest backups, so pruning too much leads to a refusal that it does not allow.
"""

import posixpath
import re
from collections.abc import Container
from dataclasses import dataclass, field

BACKUP_KEEP = 2

Rows = dict[int, int]  # the stock of each item, by primary key


@dataclass(frozen=True)
class Entry:
    index: int
    term: int
    time: int
    payload: bytes = field(repr=False)
    rows: Rows = field(compare=False)  # after this entry


@dataclass
class Timeline:
    """The committed entries of a cluster or of a copy, from index 1, including those of its ancestors."""

    cluster_id: str
    founded_at: int
    entries: list[Entry]

    def last_at(self, time: int) -> Entry:
        return [entry for entry in self.entries if entry.time <= time][-1]


@dataclass(frozen=True)
class Backup:
    cluster_id: str
    last: Entry
    marker: str


class Oracle:
    def __init__(self, stored_paths: Container[str]) -> None:
        self.timelines: list[Timeline] = []
        self.archived: set[Entry] = set()
        self._backups: list[Backup] = []
        self._overtaken: set[Backup] = set()  # already due for pruning when they were completed, as a deposed leader's
        self._stored_paths = stored_paths

    def note_upload(self, writer: Timeline, path: str, is_whole: bool) -> None:
        name = posixpath.basename(path)
        indexes = [int(digits) for digits in re.findall(r"-(\d{20})_", name)]
        if name.startswith("log-") and is_whole:
            previous, last = indexes
            self.archived.update(writer.entries[previous:last])
        elif name.startswith("complete-snapshot-"):
            backup = Backup(writer.cluster_id, writer.entries[indexes[0] - 1], path)
            if backup not in self._backups:
                self._backups.append(backup)
                if backup not in self._backups_of(backup.cluster_id)[-BACKUP_KEEP:]:
                    self._overtaken.add(backup)

    def timelines_at(self, time: int) -> list[Timeline]:
        """Return the timeline of the cluster that served the site at that time, and that of its copy if it has one."""
        founded = [timeline for timeline in self.timelines if timeline.founded_at <= time]
        return [timeline for timeline in founded if timeline.cluster_id == founded[-1].cluster_id]

    def entries_up_to(self, index: int, time: int) -> list[Entry]:
        """Return the committed entries that end with this one."""
        for timeline in self.timelines:
            if index <= len(timeline.entries) and timeline.entries[index - 1].time == time:
                return timeline.entries[:index]
        raise AssertionError(f"no cluster has committed an entry {index} at {time}")

    def covers(self, timeline: Timeline, time: int) -> bool:
        """Return whether a kept backup and the archive lead to an entry after `time`."""
        index = timeline.last_at(time).index
        if index == len(timeline.entries):
            return False
        return any(
            self.archived.issuperset(timeline.entries[backup.last.index : index + 1])
            for backup in self._backups
            if self._is_kept(backup, timeline) and backup.last in timeline.entries[:index]
        )

    def _is_kept(self, backup: Backup, timeline: Timeline) -> bool:
        """An ancestor's backup serves a restored cluster until that cluster has enough of its own to prune."""
        later_times = {entry.time for entry in timeline.entries[backup.last.index :]}
        founded_since = {each.cluster_id for each in self.timelines if each.founded_at in later_times}
        if any(len(self._backups_of(cluster_id)) > BACKUP_KEEP for cluster_id in founded_since):
            return False
        if backup in self._backups_of(backup.cluster_id)[-BACKUP_KEEP:]:
            return True
        return backup.marker in self._stored_paths and backup not in self._overtaken

    def _backups_of(self, cluster_id: str) -> list[Backup]:
        backups = [backup for backup in self._backups if backup.cluster_id == cluster_id]
        return sorted(backups, key=lambda backup: backup.last.index)
