"""Keeps a copy of the database from taking the original's log, and prepares one for its own (rule: own database)."""

import os
from pathlib import Path

from django.db import connections

from raftlog.apply.port import port_of
from raftlog.client.own_database import describe_own, is_own_database, require_own_database
from raftlog.conf import Settings, current_settings, environment, forget_settings
from raftlog.exceptions.storage import OtherDatabase, RecoveryError
from raftlog.operations.recovery.cluster_ids import find_metadata, is_drill, own_cluster_id
from raftlog.raft.log.data_directory import DATABASE, METADATA
from raftlog.snapshots.unreplicated import inspect_database


def refuse_copy(settings: Settings) -> None:
    """Raise OtherDatabase if the database has applied entries, but is not the one to which this host's log is applied.

    Any other database is either empty, so that the log can fill it, or waits to be adopted. Raises DatabaseError.
    """
    try:
        require_own_database(settings)
    except OtherDatabase:
        if inspect_database(settings.database).applied_index:
            raise


def use_directory_for_copy(settings: Settings, directory: Path) -> Settings:
    """Make `directory` this process's data directory, and return the new settings.

    Raises RecoveryError unless that is safe, and DatabaseError.
    """
    directory = directory.absolute()
    if directory.resolve() == settings.data_dir.resolve():
        raise RecoveryError(f"{directory} is DATA_DIR. Leave DATA_DIR as the site has it, and name another directory.")
    _refuse_original(settings)
    if settings.direct_connection and (problem := port_of(connections[settings.database]).pooler_problem()):
        raise RecoveryError(f"{problem}. Nothing was changed.")
    metadata = find_metadata(directory)
    if directory.exists() and any(directory.iterdir()) and not (metadata and is_drill(metadata.cluster_id)):
        raise RecoveryError(f"{directory} is neither empty nor the data directory of a copy. Name a new directory.")
    os.environ[f"{environment.PREFIX}DATA_DIR"] = str(directory)
    forget_settings()
    return current_settings()


def _refuse_original(settings: Settings) -> None:
    """Raise RecoveryError if the database may be one to which a site's log is applied.

    Only a data directory of the database's own cluster can show that it is a copy, so `settings` must still name one.
    """
    has_log = (settings.data_dir / METADATA).exists()
    if has_log and not (settings.data_dir / DATABASE).exists():
        raise RecoveryError(
            f"{settings.data_dir} does not name its database yet, so a copy cannot be told from the original. Run "
            "`manage.py raft run` with the original once."
        )
    if has_log and is_own_database(settings):
        raise RecoveryError(
            f"{describe_own(settings)} is not a copy: the log in {settings.data_dir} is applied to it. Nothing was "
            f"changed. Point DATABASES[{settings.database!r}] at the copy."
        )
    cluster_id = inspect_database(settings.database).cluster_id
    if cluster_id and not is_drill(cluster_id) and not (has_log and own_cluster_id(settings) == cluster_id):
        raise RecoveryError(
            f"{describe_own(settings)} belongs to cluster {cluster_id}, but {settings.data_dir} has no log of that "
            "cluster, so a copy cannot be told from the original. Nothing was changed. Run this on a host of the site, "
            f"with the site's DATA_DIR, and unset {environment.PREFIX}DATA_DIR if it remains from an earlier copy. On "
            "another machine, use `manage.py raft restore --drill`."
        )
