"""This part's field of a node's status, `parts["backups"]`. Each of its components reports one value."""

from typing import Final

import msgspec
from msgspec import Struct

from raftlog.operations.status.report import ClusterReport, CommonStatus

PART: Final = "backups"


class ScheduleStatus(Struct, kw_only=True):
    archived_index: int | None = None  # None without ARCHIVE_INTERVAL
    has_failed: bool = False  # the backup that is due was not stored
    cannot_archive: bool = False


class LastBackup(Struct, kw_only=True):
    """What a node has last found in BACKUP_STORAGE."""

    made_at: float = 0.0  # Unix time, or 0 if there is no backup
    error: str = ""
    cannot_list: bool = False
    storage: str = ""
    has_conflict: bool = False
    has_gap: bool = False
    other_clusters: list[str] = []
    unrestored_clusters: list[str] = []
    last_index: int = 0  # of the newest entry in a backup or in the archive
    lacks_files_of: list[str] = []  # the members that find newer files than this node (rule: one storage)


class BackupStatus(Struct, kw_only=True):
    schedule: ScheduleStatus | None = None
    last_backup: LastBackup | None = None
    keys: list[str] = []  # the fingerprints of BACKUP_ENCRYPTION_KEYS, in their order


def backup_status(status: CommonStatus | ClusterReport) -> BackupStatus:
    """Return this part's field of a node's status or of the cluster's report.

    A report has only `last_backup`, which is the newest that any member has found.
    """
    return msgspec.convert(status.parts.get(PART, {}), BackupStatus)
