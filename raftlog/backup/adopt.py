"""Turns a stock Django database into the first state of a cluster (`raft init --adopt`), and back (`raft leave`).

To adopt a database, entry 1 of the log makes a cluster of one. It is applied to the database as any entry is. The
tables of raftlog are made beside those of the project. The rows of the project are the state at entry 1. The log begins
after that entry, as if it had been compacted. So a node that joins gets a snapshot, which has the rows from before.

To leave, raftlog's own tables are dropped, with the functions and triggers that it keeps in PostgreSQL.

It runs on the main thread of a verb.
"""

from __future__ import annotations

import contextlib
import sqlite3
import uuid

from django.db import connections

from raftlog.backup.empty import move_folder
from raftlog.backup.new_cluster import open_folder
from raftlog.conf import Settings
from raftlog.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.consensus.entries import EntryBatch, Run
from raftlog.consensus.log_base import LogBase
from raftlog.consensus.state import HardState
from raftlog.exceptions import RaftlogError, StorageError
from raftlog.runtime import clock
from raftlog.snapshots.unreplicated import look
from raftlog.state_machine.apply import DatabaseStateMachine
from raftlog.state_machine.shapes import OWN_TABLES
from raftlog.storage import Storage, open_for_reading


class AdoptError(RaftlogError):
    """A database cannot become a cluster's first state, or go back; the text says why."""


def earlier_log(settings: Settings, applied_index: int) -> str:
    """Names the log that must be set aside before the database is adopted. "": there is none.

    The log of an adoption that was interrupted, or whose node was not started yet, is used again.
    """
    try:
        log = open_for_reading(settings.data_dir)
    except FileNotFoundError:
        return f"what is left of a log that is gone (entry {applied_index})" if applied_index else ""
    except (StorageError, OSError) as error:
        return f"a log that cannot be read ({error})"
    with contextlib.closing(log):
        is_fresh = log.last_index == log.base.index <= 1 and applied_index <= 1
        return "" if is_fresh else f"the log in {settings.data_dir}, up to entry {log.last_index},"


def adopt(settings: Settings) -> Configuration:
    """Make this host, which has a database and no log, a cluster of one. Returns its configuration.

    Call it again after an interruption. Raises AdoptError, DirectoryInUse, StorageError, ApplyStopped, and what the
    database raises.
    """
    with open_folder(settings, new_incarnation=uuid.uuid4().hex) as storage:
        if storage.log.last_index > 1 or (storage.log.last_index == 1 and storage.log.base.index == 0):
            raise AdoptError(
                f"{settings.data_dir} has a log already, up to entry {storage.log.last_index}: run `raft init --adopt` "
                "again, which sets it aside"
            )
        storage.set_cluster_id(storage.metadata.cluster_id or uuid.uuid4().hex)
        metadata = storage.metadata
        server = Server(settings.address, metadata.incarnation)
        configuration = Configuration(metadata.cluster_id, {settings.node_id: server}, (settings.node_id,))
        log_time = storage.log.base.log_time or clock.wall_microseconds()
        _apply_first_entry(settings.database, configuration, log_time)
        _begin_log(storage, LogBase(1, 1, log_time, 1, configuration, 1))
        return configuration


def _apply_first_entry(alias: str, configuration: Configuration, log_time: int) -> None:
    if not look(alias).applied_index:
        _drop_own_tables(alias)  # marks of entries that were applied inline would lie in the new log's future
    machine = DatabaseStateMachine(alias)
    try:
        cluster_id, index, term = machine.position()
        if index == 0:
            machine.apply(EntryBatch(1, [Run(1, 1, log_time)], [encode_configuration(configuration)]))
        elif (cluster_id, index, term) != (configuration.cluster_id, 1, 1):
            raise AdoptError(
                f"DATABASES[{alias!r}] is replicated already (entry {index} of cluster {cluster_id or 'none'}): "
                "`manage.py raft leave` takes raftlog out of it"
            )
    finally:
        machine.close()
        connections[alias].close()


def _begin_log(storage: Storage, base: LogBase) -> None:
    if storage.log.base.index == 0:
        storage.log.reset_to(base)
    if storage.hard_state.load().current_term == 0:
        storage.hard_state.save(HardState(1, ""))


def leave(settings: Settings, stamp: str) -> list[str]:
    """Take raftlog out of this host's database, and set its folder aside. Returns what was done, in words.

    The node does not run. Raises DirectoryInUse, OSError, and what the database raises.
    """
    done = move_folder(settings, stamp)
    _drop_own_tables(settings.database)
    return [*done, f"raftlog's tables are gone from DATABASES[{settings.database!r}]"]


def _drop_own_tables(alias: str) -> None:
    connection = connections[alias]
    connection.close()
    drops = "; ".join(f"DROP TABLE IF EXISTS {table}" for table in OWN_TABLES)
    if connection.vendor == "sqlite":
        with contextlib.closing(sqlite3.connect(connection.settings_dict["NAME"])) as file:
            file.executescript(f"BEGIN IMMEDIATE; {drops}; COMMIT")
    else:
        from raftlog.snapshots.postgresql import connected

        with connection.wrap_database_errors, connected(alias) as raw, raw.transaction():
            raw.execute(f"DROP SCHEMA IF EXISTS raftlog CASCADE; {drops}".encode())  # the triggers go with the schema
