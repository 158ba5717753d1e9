"""Test cases for the determinism check: command calls, each with a copy of the database as it was before the call.

A case comes from an @example, or from a test that ran with `pytest --raft-record DIRECTORY`.
The functions use the calling thread's connection, and take no lock.
"""

from __future__ import annotations

import importlib
import itertools
import json
import os
import shutil
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from django.apps import apps
from django.core import serializers
from django.core.management import call_command
from django.db import connections, router, transaction

from raftlog.client.propose import limits
from raftlog.state_machine.commands import codec
from raftlog.state_machine.commands.context import CommandContext
from raftlog.state_machine.commands.registry import CommandFunction, registry
from raftlog.testing.cluster.databases import migrated, redirected
from raftlog.testing.determinism import examples
from raftlog.testing.inline import Inline

LOG_TIME: Final = 1_700_000_000_000_000  # microseconds
_numbers = itertools.count(1)  # of the cases that this process records


class Case(NamedTuple):
    """One call of one command."""

    command: CommandFunction
    arguments: dict[str, Any]
    # A SQLite file with the database as it was before the call.
    database: Path
    entry_index: int = 1
    term: int = 1
    log_time: int = LOG_TIME

    def describe(self) -> str:
        given = ", ".join(f"{name}={value!r}" for name, value in self.arguments.items())
        return f"{self.command.name}({given})"

    def as_data(self) -> dict[str, Any]:
        """The call as JSON, for a file and for worker.py."""
        return {
            "module": self.command.__module__,
            "body": self.command.encode(self.arguments, 1 << 30).hex(),
            "index": self.entry_index,
            "term": self.term,
            "log_time": self.log_time,
        }


def make_case(command: CommandFunction, arguments: dict[str, Any], path: Path, alias: str = "") -> Case:
    """Create a case with a copy of the database at `path`, including the rows of this thread's open transaction."""
    copy_database(alias or limits().alias, path)
    return Case(command, command.arguments.check(command.name, arguments), path)


def copy_database(alias: str, path: Path) -> None:
    """Copy a database into a SQLite file: page by page from SQLite, model by model from any other database."""
    connection: Any = connections[alias]
    connection.ensure_connection()
    if connection.vendor == "sqlite":
        path.write_bytes(connection.connection.serialize())
        return
    tables = set(connection.introspection.table_names())
    models = [
        model
        for model in apps.get_models()
        if model._meta.managed
        and not model._meta.proxy
        and model._meta.db_table in tables
        and router.allow_migrate_model(alias, model)
    ]
    rows = [row for model in models for row in model._base_manager.using(alias).order_by(model._meta.pk.name)]
    text = serializers.serialize("json", rows)
    path.write_bytes(migrated(alias))
    with redirected(alias, path) as here, here.constraint_checks_disabled(), transaction.atomic(using=alias):
        for model in models:  # remove rows created by migrations, which the project may have changed or deleted
            model._base_manager.using(alias).all()._raw_delete(alias)
        for row in serializers.deserialize("json", text, using=alias):
            row.save(using=alias)


# Cases recorded by tests


def record(inline: Inline, directory: Path) -> None:
    """Save a case for each command that is proposed from now on. Several processes may share the directory."""
    directory.mkdir(parents=True, exist_ok=True)

    def keep(command: CommandFunction, arguments: dict[str, Any], context: CommandContext) -> None:
        path = directory / f"{os.getpid()}-{next(_numbers):06}.sqlite3"
        case = make_case(command, arguments, path, inline.alias)
        save(case._replace(entry_index=context.index, term=context.term, log_time=context.log_time))

    inline.observers.append(keep)


def save(case: Case) -> None:
    """Write the case beside its database."""
    case.database.with_suffix(".json").write_text(json.dumps(case.as_data(), indent=1))


def load(directory: Path) -> list[Case]:
    """Read the cases in a directory. Raises OSError, or LookupError if the project no longer has a command."""
    cases = []
    for path in sorted(directory.glob("*.json")):
        about = json.loads(path.read_text())
        body = codec.decode_command(bytes.fromhex(about["body"]))
        if registry.get(body.name, body.version) is None:
            importlib.import_module(about["module"])
        command = registry.get(body.name, body.version)
        if command is None:
            raise LookupError(f"{path}: there is no command {body.name!r} version {body.version}; record it again")
        place = (about["index"], about["term"], about["log_time"])
        cases.append(Case(command, body.arguments, path.with_suffix(".sqlite3"), *place))
    return cases


def commands(labels: Sequence[str] = ()) -> list[CommandFunction]:
    """The commands with these labels ("shop", "shop.buy"). Without labels, all commands of the project.

    Raises LookupError if a label names neither a command nor an app with commands.
    """
    known = [found for name, version in registry.known() if (found := registry.get(name, version)) is not None]
    if not labels:
        return [command for command in known if not command.__module__.startswith("raftlog.")]
    for label in labels:
        if not any(label in (command.name, _app_of(command)) for command in known):
            have = ", ".join(sorted({_app_of(command) for command in known})) or "none"
            raise LookupError(f"{label!r} is neither a command nor an app with commands; these apps have some: {have}")
    return [command for command in known if command.name in labels or _app_of(command) in labels]


def _app_of(command: CommandFunction) -> str:
    app = apps.get_containing_app_config(command.__module__)
    return app.label if app else command.__module__


def cases_of(
    wanted: Iterable[CommandFunction], fixtures: Sequence[str], recorded: Path | None, directory: Path
) -> list[Case]:
    """Collect these commands' cases from the `recorded` directory and @example, copying databases to `directory`.

    Raises OSError, LookupError, and any error of a fixture or a `given` function.
    """
    known = set(wanted)
    found = [case for case in load(recorded) if case.command in known] if recorded else []
    chosen = [one for one in examples if one.command in known]
    if not chosen:
        return found
    alias = limits().alias
    base, given_to = directory / "base.sqlite3", directory / "given.sqlite3"
    base.write_bytes(migrated(alias))
    if fixtures:
        with redirected(alias, base):
            call_command("loaddata", *fixtures, database=alias, verbosity=0)
    for number, one in enumerate(chosen):
        shutil.copyfile(base, given_to)
        with redirected(alias, given_to):
            if one.given is not None:
                one.given()
            found.append(make_case(one.command, one.arguments, directory / f"example-{number}.sqlite3"))
    return found
