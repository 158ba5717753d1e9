"""Without `--database`, a management command covers the replicated models too, or is refused."""

from collections import deque
from collections.abc import Iterable
from typing import Any, Final

from django.apps import apps
from django.core.management.base import CommandError
from django.core.management.utils import parse_apps_and_model_labels
from django.db import DEFAULT_DB_ALIAS, connections, router
from django.db.models import Model

from raftlog.client.routing import is_replicated
from raftlog.conf import SettingsError, current_settings
from raftlog.conf.platforms import IS_WINDOWS
from raftlog.contrib.beside_default.django_internals.database_option import (
    Handler,
    Invocation,
    call_if_not_loaded,
    fixtures_only_for,
)
from raftlog.contrib.beside_default.migrating.early_drops import EarlyDrop
from raftlog.django_internals.testing import is_testing


def migrate(invocation: Invocation) -> None:
    """Migrate both databases, `default` first. One that waits for a data migration of the other resumes after it."""
    aliases = _aliases_to_prepare()
    remaining, waits, has_unapplied = deque(aliases), set(), False
    while remaining:
        alias = remaining.popleft()
        if len(aliases) > 1:
            _announce(invocation, alias)
        try:
            invocation.run_on(alias)
        except EarlyDrop as drop:
            if not remaining or drop.args in waits:
                raise
            waits.add(drop.args)
            remaining.append(alias)
            if invocation.options["verbosity"]:
                invocation.command.stdout.write(f" waits for {remaining[0]!r}")
        except SystemExit as stop:
            if not invocation.options.get("check_unapplied"):
                raise
            has_unapplied |= bool(stop.code)  # --plan is to show the other database too
    if has_unapplied:
        raise SystemExit(1)


def createcachetable(invocation: Invocation) -> None:
    for alias in _aliases_to_prepare():
        invocation.run_on(alias)


def dumpdata(invocation: Invocation) -> Any:
    """Dump `default`, unless that would skip a replicated model.

    The refusal comes first, because the command begins by emptying its output file.
    """
    selected = _models_of(invocation.labels or apps.app_configs) - _models_of(invocation.options["exclude"])
    if not invocation.labels:  # every project has raftlog's own tables, so they count only if they are named
        selected -= _models_of(["raftlog"])
    skipped = [model for model in selected if _is_skipped(model) and not model._meta.proxy]  # a proxy is never dumped
    if skipped:
        raise _refusal("dumpdata", min(model._meta.label for model in skipped))
    return invocation.run_on(DEFAULT_DB_ALIAS)


def loaddata(invocation: Invocation) -> Any:
    """Load fixtures into `default`, unless that would skip a replicated row.

    The command's transaction undoes what it has loaded before a refusal.
    """

    def refuse(row: Model) -> None:
        if _is_skipped(type(row)):
            raise _refusal("loaddata", row._meta.label)

    if files := fixtures_only_for(current_settings().database, invocation):
        raise _refusal("loaddata", files[0])
    call_if_not_loaded(invocation.command, refuse)
    return invocation.run_on(DEFAULT_DB_ALIAS)


def flush(invocation: Invocation) -> None:
    raise _refusal("flush", "the replicated models")


HANDLERS: Final[dict[str, Handler]] = {
    handler.__name__: handler for handler in (migrate, createcachetable, dumpdata, loaddata, flush)
}


def _aliases_to_prepare() -> list[str]:
    """Return the aliases that `migrate` and `createcachetable` cover without `--database`.

    A test run may have no test database for the replicated alias, and Windows cannot open that at all.
    """
    if is_testing() or IS_WINDOWS:
        return [DEFAULT_DB_ALIAS]
    try:
        replicated = current_settings().database
    except SettingsError:  # the command's system checks report it
        return [DEFAULT_DB_ALIAS]
    return [alias for alias in (DEFAULT_DB_ALIAS, replicated) if alias in connections.settings]


def _announce(invocation: Invocation, alias: str) -> None:
    options = invocation.options
    if options["verbosity"] and (options.get("plan") or not options.get("check_unapplied")):
        (options.get("stdout") or invocation.command.stdout).write(f"Database {alias!r}:\n")


def _models_of(labels: Iterable[str]) -> set[type[Model]]:
    models, app_configs = parse_apps_and_model_labels(list(labels))
    return models.union(*(app.get_models() for app in app_configs))


def _is_skipped(model: type[Model]) -> bool:
    return is_replicated(model) and not router.allow_migrate_model(DEFAULT_DB_ALIAS, model)


def _refusal(name: str, skipped: str) -> CommandError:
    alias = current_settings().database
    return CommandError(
        f"{name} covers one database, so it would skip {skipped}. Pass --database={alias} for the replicated models, "
        f"and --database={DEFAULT_DB_ALIAS} for the others."
    )
