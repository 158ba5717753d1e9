"""The newest backup, as `raft status` shows it (parts.py)."""

from collections.abc import Iterator
from typing import Any

import msgspec

from raftlog.contrib.backups.report import PART, backup_status
from raftlog.operations.status.dates import describe_moment
from raftlog.operations.status.report import ClusterReport


def summary(report: ClusterReport) -> dict[str, dict[str, Any]]:
    """Return this part's field of the report, with the newest backup that any member has found."""
    backups = [backup for row in report.members if (backup := backup_status(row).last_backup)]
    newest = max(backups, key=lambda each: (each.made_at, not each.error), default=None)
    return {PART: {"last_backup": msgspec.to_builtins(newest)}}


def sentences(report: ClusterReport, now: float) -> Iterator[str]:
    """Describe the newest backup. `now` is a Unix time."""
    if not (backup := backup_status(report).last_backup):
        return
    found = describe_moment(backup.made_at, now) if backup.made_at else "none found"
    if backup.error:
        yield f"Last backup: {found} ({backup.error})."
    else:
        advice = "" if backup.made_at else " Make one with `manage.py raft backup --storage NAME`."
        yield f"Last backup: {found}.{advice}"
    if others := backup.other_clusters:
        yield (
            f"The storage also has the files of {', '.join(others)}, which are never deleted automatically. See "
            f"`manage.py raft backup --storage {backup.storage} --list`."
        )
