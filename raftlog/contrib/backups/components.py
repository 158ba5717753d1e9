"""The threads that a node runs for backups (parts.py)."""

from collections.abc import Iterator
from functools import partial

from raftlog.contrib.backups.member_keys import MemberKeys
from raftlog.contrib.backups.newest import NewestBackup
from raftlog.contrib.backups.schedule import BackupSchedule
from raftlog.contrib.backups.storage_comparison import StorageComparison
from raftlog.operations.inspection.committed_log import CommittedLog, describe_applied
from raftlog.operations.node_context import NodeContext
from raftlog.raft.server.component import Component


def components(context: NodeContext) -> Iterator[Component]:
    if not context.is_dedicated:
        return
    settings, service = context.settings, context.service
    keys = MemberKeys(settings, service.state, context.peers.send, service.died)
    yield keys
    if not settings.backup_storage:
        return
    log = CommittedLog(service)
    # A temporary learner never stores anything, so it may lack the storage.
    comparison = None if settings.is_temporary else StorageComparison(keys.peers, context.peers.send)
    newest = NewestBackup(settings, log, service.died, comparison)
    yield newest
    if settings.archive_interval or settings.backup_interval:
        describe = partial(describe_applied, service.state)
        yield BackupSchedule(
            settings, log, describe, service.died, on_listing=newest.note, refresh_member_keys=keys.refresh
        )
