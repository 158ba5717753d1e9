"""The conditions of `raft status` that concern backups (parts.py)."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from raftlog.conf import Settings
from raftlog.contrib.backups.report import backup_status
from raftlog.operations.recovery.cluster_ids import is_drill
from raftlog.operations.status.conditions import JOB_FAILING, RAFT, Condition, describe_condition
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found

CONDITIONS: Final = {
    "backups_missing": Condition(
        "The scheduled backups cannot be found: {detail}.",
        "The site is not affected, but you may be unable to restore it. Test the storage:",
        (f"{{member}}$ {RAFT} check-host",),
        is_up=True,
        exit_code=JOB_FAILING,
        repeats_leaders="job_failed",
    ),
    "backups_stopped": Condition(
        "Nothing is backed up or archived automatically: BACKUP_INTERVAL and ARCHIVE_INTERVAL need a node process.",
        "Start the node, and keep it running:",
        (f"{{member}}$ {RAFT} run",),
        is_up=True,
    ),
    "backup_keys_differ": Condition(
        "The members have different keys for backups: {detail}.",
        "Give every node all the keys in RAFTLOG['BACKUP_ENCRYPTION_KEYS'], and restart it. Until then, a node without "
        "any key stores nothing.",
        is_up=True,
        compares_members=True,
    ),
    "backup_storages_differ": Condition(
        "The members see different backup storages, so a restore may lack writes: {detail}.",
        "Give every host the same STORAGES, and mount the same directory on each. A leader that lacks the mount has "
        "the newest files on its own disk, so check all hosts with `manage.py raft backup --storage NAME --list`. "
        "Then make a new backup.",
        is_up=True,
        exit_code=JOB_FAILING,
        compares_members=True,
    ),
    "archive_gap": Condition(
        "The archive lacks some entries after the newest backup, so nothing later can be restored.",
        "Make a new backup:",
        (f"{{member}}$ {RAFT} backup --storage {{detail}}",),
        is_up=True,
    ),
    "several_histories": Condition(
        "A copy of this cluster has written to the same backup storage, so a restore needs --history, and old backups "
        "are no longer deleted.",
        "Stop the copy, or give it a storage of its own. Then find its history, and remove that with --delete-history:",
        (f"{{member}}$ {RAFT} backup --storage {{detail}} --list",),
        is_up=True,
    ),
    "founded_empty": Condition(
        "This cluster was founded empty, beside the backups of another: {detail}.",
        "If the site has lost its data, stop it and run `manage.py raft restore` with that --cluster-id. Otherwise, "
        "move that cluster's directory out of the storage.",
        is_up=True,
    ),
}
describe = partial(describe_condition, catalog=CONDITIONS)


def conditions(report: ClusterReport, settings: Settings) -> Iterator[Found]:
    has_schedule = (settings.backup_interval or settings.archive_interval) and not is_drill(report.cluster_id or "")
    if report.runs_in_clients and has_schedule:
        yield describe("backups_stopped", member=report.here)
    yield from _of_backups(report)
    yield from _of_backup_storages(report)
    yield from _of_backup_keys(report)


def _of_backups(report: ClusterReport) -> Iterator[Found]:
    """Yield the conditions of the backups and the archive. The leader's view counts, because it makes the backups."""
    leader = next((row for row in report.members if row.node_id == report.leader_id), None)
    if leader is None or not (stored := backup_status(leader).last_backup):
        return
    member, schedule = leader.node_id, backup_status(leader).schedule
    if schedule and stored.cannot_list:
        detail = f"{member} cannot list the storage ({stored.error or 'it does not answer'})"
        yield describe("backups_missing", member=member, detail=detail)
    elif schedule and schedule.has_failed:
        yield describe("backups_missing", member=member, detail=f"{member} has not stored the one that is due")
    elif schedule and schedule.cannot_archive:
        yield describe("backups_missing", member=member, detail=f"{member} cannot update the archive")
    if stored.has_gap:
        yield describe("archive_gap", member=member, detail=stored.storage)
    if stored.has_conflict:
        yield describe("several_histories", member=member, detail=stored.storage)
    if stored.unrestored_clusters:
        yield describe("founded_empty", detail=", ".join(stored.unrestored_clusters))


def _of_backup_storages(report: ClusterReport) -> Iterator[Found]:
    """Collect what each member has found by comparing its storage with the others' (rule: one storage)."""
    details = []
    for row in report.members:
        found = backup_status(row).last_backup
        if found and found.lacks_files_of and row.logged_address and row.cluster_id == report.cluster_id:
            problem = "cannot list the files" if found.cannot_list else "lacks files"
            details.append(f"{row.node_id} {problem} that {' and '.join(found.lacks_files_of)} can see")
    if details:
        yield describe("backup_storages_differ", detail="; ".join(details))


def _of_backup_keys(report: ClusterReport) -> Iterator[Found]:
    """Yield a condition if one member cannot decrypt the files of another.

    Only the first key encrypts, so the lists may differ in other ways, as they do during a rotation.
    """
    members = [row for row in report.members if row.logged_address and row.cluster_id == report.cluster_id]
    keys = {row.node_id: backup_status(row).keys for row in members}
    details = []
    for reader, known in keys.items():
        if writers := [writer for writer, used in keys.items() if used and used[0] not in known]:
            details.append(f"{reader} cannot decrypt the files of {' and '.join(writers)}")
    if details:
        yield describe("backup_keys_differ", detail="; ".join(details))
