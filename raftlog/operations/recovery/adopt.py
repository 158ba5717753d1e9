"""Turns a stock Django database into the initial state of a cluster (`raft init --adopt`), and back (`raft leave`).

To adopt a database, entry 1 of the log creates a single-node cluster and is applied like any other entry. raftlog's
tables are created next to the project's, whose existing rows become the state at entry 1. The log begins after that
entry, as if the entry had been compacted, so a joining node receives a snapshot that includes those rows.

Large tables get their checksums from the node's first scan (rule: fingerprints).

Nothing is proposed during an adoption. An interrupted adoption starts over with the same cluster ID.

Leaving drops raftlog's own tables and, on PostgreSQL, its functions and triggers.

This code runs on a subcommand's main thread.
"""

import contextlib
import uuid
from collections.abc import Sequence
from typing import Any

from django.apps import AppConfig, apps
from django.core.management import call_command
from django.db import connections

from raftlog import parts
from raftlog.apply.administration import administration_of
from raftlog.apply.key_counters import NEW_TABLES_VIEW, USED_KEYS_VIEW
from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.apply.transactions.table_schema import OWN_TABLES
from raftlog.conf import Settings
from raftlog.exceptions.storage import RecoveryError, StorageError
from raftlog.operations.recovery.cluster_ids import new_cluster_id
from raftlog.operations.recovery.empty import move_directory
from raftlog.operations.recovery.new_cluster import open_directory
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.data_directory import load_metadata
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.storage import Storage, open_for_reading
from raftlog.snapshots.unreplicated import inspect_database
from raftlog.utils import clock


def earlier_log(settings: Settings, applied_index: int) -> str:
    """Describe the log that must be moved aside before the database is adopted, or return "" if there is none.

    The log of an interrupted adoption, or of one whose node has not been started yet, is reused.
    """
    try:
        log = open_for_reading(settings.data_dir)
    except FileNotFoundError:
        return f"the metadata of a log that no longer exists (entry {applied_index})" if applied_index else ""
    except (StorageError, OSError) as error:
        return f"a log that cannot be read ({error})"
    with contextlib.closing(log):
        is_fresh = log.last_index == log.base.index <= 1 and applied_index <= 1
        return "" if is_fresh else f"the log in {settings.data_dir}, up to entry {log.last_index},"


def has_begun(settings: Settings) -> bool:
    """Return whether an adoption has begun. Call this only if there is no earlier log, which also has a cluster ID."""
    try:
        return bool(load_metadata(RealFileSystem(), str(settings.data_dir)).cluster_id)
    except FileNotFoundError:
        return False


def refuse_unreplicable(alias: str) -> None:
    """Raise RecoveryError if some changes would stay on one host, or if the node could not read and write all rows."""
    if problem := administration_of(connections[alias]).adoption_problem():
        raise RecoveryError(f"{problem} Nothing was changed.")


def adopt(settings: Settings, *, drill: bool = False) -> Configuration:
    """Turn this host, which has a database but no log, into a single-node cluster. Return its configuration.

    Safe to call again after an interruption. Raises RecoveryError, DirectoryInUse, StorageError, ApplyStopped, and
    database errors.
    """
    # A drill is marked from the first moment, so that its directory is recognized after an interruption.
    drill_id = new_cluster_id(drill=True) if drill and not has_begun(settings) else ""
    with open_directory(settings, new_incarnation=uuid.uuid4().hex, cluster_id=drill_id) as storage:
        if storage.log.last_index > 1 or (storage.log.last_index == 1 and storage.log.base.index == 0):
            raise RecoveryError(
                f"{settings.data_dir} already has a log, up to entry {storage.log.last_index}: run `raft init --adopt` "
                "again to move it aside"
            )
        storage.set_cluster_id(storage.metadata.cluster_id or new_cluster_id(drill=False))
        metadata = storage.metadata
        server = Server(settings.address, metadata.incarnation)
        configuration = Configuration(
            metadata.cluster_id, {settings.node_id: server}, (settings.node_id,), is_adopted=True
        )
        log_time = storage.log.base.log_time or clock.wall_microseconds()
        administration_of(connections[settings.database]).prepare_adoption()
        _apply_first_entry(settings.database, configuration, log_time)
        _begin_log(storage, LogBase(1, 1, log_time, 1, configuration, 1))
        return configuration


def _apply_first_entry(alias: str, configuration: Configuration, log_time: int) -> None:
    found = inspect_database(alias)
    if found.cluster_id == configuration.cluster_id and found.applied_index > 1:
        raise RecoveryError(
            f"DATABASES[{alias!r}] is already replicated (entry {found.applied_index} of cluster {found.cluster_id}): "
            "run `manage.py raft leave` to remove raftlog from it"
        )
    _drop_own_tables(alias)  # row versions from an earlier log would be ahead of the new log
    _migrate_own_apps(alias)
    machine = DatabaseStateMachine(alias)
    try:
        machine.apply(EntryBatch(1, [Run(1, 1, log_time)], [encode_configuration(configuration)]))
    finally:
        machine.close()
        connections[alias].close()


def _own_apps() -> list[AppConfig]:
    """Return the installed apps whose tables are of no use without a cluster."""
    return [apps.get_app_config("raftlog"), *parts.installed_apps()]


def _migrate_own_apps(alias: str) -> None:
    """Run raftlog's migrations on the stock backend, so that their tables are part of the initial state."""
    ours = connections[alias]
    stock: Any = next(base for base in type(ours).__mro__ if base.__module__.startswith("django."))
    options = {key: value for key, value in ours.settings_dict["OPTIONS"].items() if key != "pool"}
    connections[alias] = plain = stock(ours.settings_dict | {"OPTIONS": options}, alias)
    # A backend that derives from raftlog's may add parameters, and consume OPTIONS that the driver would reject.
    factories = {key: value for key, value in plain.get_connection_params().items() if key == "cursor_factory"}
    parameters = {key: value for key, value in ours.get_connection_params().items() if key != "factory"} | factories
    plain.get_connection_params = parameters.copy
    # After each migration, SQLite's backend would check the foreign keys of all tables. These only add empty tables.
    plain.check_constraints = lambda table_names=None: None
    try:
        administration_of(plain).allow_writes()
        # Django may commit a migration and its record separately. fake_initial covers a kill between the two.
        for app in _own_apps():
            call_command("migrate", app.label, database=alias, fake_initial=True, verbosity=0, skip_checks=True)
    finally:
        connections[alias].close()
        connections[alias] = ours


def _begin_log(storage: Storage, base: LogBase) -> None:
    if storage.hard_state.load().current_term == 0:
        storage.hard_state.save(HardState(1, ""))
    if storage.log.base.index == 0:
        storage.log.reset_to(base)


def leave(settings: Settings, stamp: str) -> list[str]:
    """Remove raftlog from this host's database and move its data directory aside. Return a line for each step.

    The node must be stopped. The directory is moved first, because a node must not use its log once the database has
    lost its position. Raises DirectoryInUse, OSError, and database errors.
    """
    done = move_directory(settings, stamp)
    _drop_own_tables(settings.database, _reverting_own_apps(settings.database))
    return [*done, f"raftlog's tables were removed from DATABASES[{settings.database!r}]"]


def _reverting_own_apps(alias: str) -> list[str]:
    """Return SQL that undoes the migrations of _own_apps(). `migrate` could not, because it would need the cluster."""
    tables = [model._meta.db_table for app in _own_apps() for model in app.get_models()]
    statements = [f"DROP TABLE IF EXISTS {table}" for table in tables]
    statements += [f"DROP VIEW IF EXISTS {view}" for view in (USED_KEYS_VIEW, NEW_TABLES_VIEW)]
    if any(table == "django_migrations" for _, table in inspect_database(alias).tables):
        statements += [f"DELETE FROM django_migrations WHERE app = '{app.label}'" for app in _own_apps()]
    return statements


def _drop_own_tables(alias: str, more: Sequence[str] = ()) -> None:
    """Drop the apply metadata, and run the statements in `more` in the same transaction."""
    connection = connections[alias]
    connection.close()
    drops = [f"DROP TABLE IF EXISTS {table}" for table in OWN_TABLES]
    administration_of(connection).drop_own_objects([*drops, *more])
