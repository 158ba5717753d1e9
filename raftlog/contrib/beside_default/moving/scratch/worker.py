"""The process that creates, migrates and removes the scratch databases."""

import signal
import traceback
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec
from django.apps import apps
from django.db import Error, connections
from django.db.migrations import Migration
from django.db.migrations.executor import MigrationExecutor
from django.db.models.signals import pre_migrate
from django.test.utils import setup_databases, setup_test_environment

from raftlog.conf.locations import is_installed
from raftlog.contrib.beside_default.moving.scratch.databases import (
    OutsideScratch,
    ScratchDatabases,
    disconnect,
    migrated_aliases,
)
from raftlog.contrib.beside_default.moving.scratch.messages import (
    ScratchJob,
    ScratchProgress,
    ScratchResult,
    not_checked,
)
from raftlog.contrib.beside_default.moving.scratch.surroundings import confine_to
from raftlog.contrib.beside_default.whole_database import WHOLE_DATABASE
from raftlog.django_internals.migrations import call_before

_INSUFFICIENT_PRIVILEGE: Final = "42501"  # PostgreSQL's SQLSTATE


def run_job(encoded: str) -> None:
    job = msgspec.json.decode(encoded, type=ScratchJob)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with open(job.pipe, "wb", buffering=0) as pipe:
        ScratchWorker(ScratchDatabases(Path(job.directory), job.token), pipe).run()


class ScratchWorker:
    def __init__(self, databases: ScratchDatabases, pipe: BinaryIO) -> None:
        self._databases, self._pipe = databases, pipe
        self._created: list[str] = []
        self._alias = ""  # that is being migrated
        self._migration: Migration | None = None  # the last one that has begun

    def run(self) -> None:
        try:
            result = self._prepare() or self._migrate()
        finally:
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
            with suppress(Error):
                disconnect()
            remaining = self._databases.remove(self._created)
        self._send(ScratchResult(result.failures, result.warnings + remaining))

    def _prepare(self) -> ScratchResult | None:
        """Create the databases, and leave no way to the real ones. Return a result only if that fails."""
        setup_test_environment(debug=False)
        confine_to(self._databases.directory)
        for alias in migrated_aliases():
            self._created.append(alias)  # first, because a signal may come just after the server has created it
            try:
                self._databases.create(alias)
            except Error as error:
                self._created.pop()
                reason = f"no scratch database could be created for {alias!r}, which needs a role with CREATEDB"
                return ScratchResult(warnings=[not_checked(f"{reason} ({_first_line(error)})")])
        self._databases.redirect_aliases()
        for alias in migrated_aliases():
            try:
                self._databases.verify(alias)
            except (Error, OutsideScratch) as error:
                reason = f"the scratch database for {alias!r} cannot be reached ({_first_line(error)})"
                return ScratchResult(warnings=[not_checked(reason)])
        return None

    def _migrate(self) -> ScratchResult:
        pre_migrate.connect(self._follow_plan, sender=apps.get_app_config("raftlog"))
        aliases = migrated_aliases()
        try:
            setup_databases(0, interactive=False, keepdb=True, aliases=set(aliases), serialized_aliases=set())
        except (Exception, SystemExit) as error:  # noqa: BLE001  # a migration may raise anything
            return self._describe(error)
        skipped = [alias for alias in aliases if connections[alias].settings_dict["TEST"]["MIGRATE"] is False]
        return ScratchResult(warnings=[not_checked(f"TEST['MIGRATE'] is off for {alias!r}") for alias in skipped])

    def _follow_plan(self, *, using: str, plan: list[tuple[Migration, bool]], **kwargs: Any) -> None:
        self._alias, self._migration = using, None
        for done, (migration, _) in enumerate(plan):
            call_before(migration, partial(self._begin, migration, done, len(plan)))

    def _begin(self, migration: Migration, done: int, total: int) -> None:
        self._migration = migration
        self._send(ScratchProgress(done, total, f"migrating a scratch database for {self._alias!r}"))

    def _describe(self, error: BaseException) -> ScratchResult:
        modules = {frame.f_globals.get("__name__") for frame, _ in traceback.walk_tb(error.__traceback__)}
        migration = self._migration if MigrationExecutor.__module__ in modules else None
        subject = f"the migration {migration}" if migration else "`migrate` or a receiver of its signals"
        if reason := _limit_behind(error):
            return ScratchResult(warnings=[not_checked(f"{subject} {reason}")])
        if migration is None:
            fix = "A receiver that writes to a model must return unless `using` is router.db_for_write(model)"
        elif is_installed(apps.get_app_config(migration.app_label).path):
            fix = f"You cannot edit a package's migration, so {WHOLE_DATABASE}"
        else:
            fix = "Make it use only schema_editor.connection.alias, or give it hints={'replicated': True} or False"
        database = f"an empty database for {self._alias!r}" if self._alias else "an empty database"
        failure = (
            f"With the new code, no test run could create its databases, because {subject} fails on {database} "
            f"({type(error).__name__}: {_first_line(error)}). {fix}."
        )
        return ScratchResult(failures=[failure])

    def _send(self, message: ScratchProgress | ScratchResult) -> None:
        self._pipe.write(msgspec.json.encode(message) + b"\n")


def _limit_behind(error: BaseException | None) -> str:
    """Say which limit of the dry run has caused the error, or return "" if the project's code has.

    An administrator may have created an extension in the real database, and the tests may have a superuser.
    """
    while error is not None:
        if isinstance(error, OutsideScratch):
            return str(error)
        if getattr(error, "sqlstate", None) == _INSUFFICIENT_PRIVILEGE:
            return f"needs a privilege that the role lacks ({_first_line(error)})"
        error = error.__context__
    return ""


def _first_line(error: BaseException) -> str:
    return str(error).strip().partition("\n")[0]
