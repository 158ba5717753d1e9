"""Tells a developer who has deleted the database, in order to start afresh, that the log brings it back."""

import logging
from typing import Final

from raftlog.conf import Settings
from raftlog.raft.consensus.log import RaftLog
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

FOUNDING_ENTRIES: Final = 2  # a configuration and a no-op, before which a new cluster's node may have stopped


def warn_of_deleted_database(settings: Settings, log: RaftLog, last_applied: int) -> None:
    """Warn that an empty database will be rebuilt from the log, if this node is the cluster's only member.

    With other members, rebuilding the database is what an operator wants, and the advice would be wrong.
    """
    if last_applied or log.last_index <= FOUNDING_ENTRIES or log.configuration[1].servers.keys() != {settings.node_id}:
        return
    logger.warning(
        "DATABASES[%r] is empty, so its earlier tables and rows are restored from the log in %s. To start afresh "
        "instead, stop all processes, and delete both the database and that directory, which is RAFTLOG['DATA_DIR']",
        settings.database,
        settings.data_dir,
        extra=log_fields("database_rebuilt", node=settings.node_id, index=log.last_index),
    )
