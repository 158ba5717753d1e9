"""Management commands. Django has no hook around their checks, and sends no signal when `runserver` starts."""

import functools
import os
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, TextIO

from django.core.management.base import BaseCommand, OutputWrapper
from django.db.migrations.loader import MigrationLoader
lazy from django.core.management.commands import runserver

from raftlog.utils.upstream import require, require_use

require(BaseCommand, "check", "check_migrations", "execute")
require(MigrationLoader, "check_consistent_history")
require(OutputWrapper, "_out")

type MakeBlock = Callable[[], AbstractContextManager[Any]]


def raw_stream(stream: Any) -> TextIO:
    """Return the stream inside a command's `stdout`, which would add newlines of its own."""
    raw: TextIO = stream._out if isinstance(stream, OutputWrapper) else stream
    return raw


def wrap_checks(block: MakeBlock) -> None:
    """Run the system checks, the check for unapplied migrations, and that of their history inside `block()`."""
    _wrap(BaseCommand, "check", block)
    _wrap(BaseCommand, "check_migrations", block)
    wrap_history_check(block)


def wrap_history_check(block: MakeBlock) -> None:
    _wrap(MigrationLoader, "check_consistent_history", block)


def wrap_migrate(block: MakeBlock) -> None:
    """Run `migrate`, and any command that derives from it, inside `block()`, without importing that command."""
    execute = BaseCommand.execute

    @functools.wraps(execute)
    def execute_in_block(command: BaseCommand, /, *args: Any, **options: Any) -> Any:
        with block() if "migrate" in _names_of(command) else nullcontext():
            return execute(command, *args, **options)

    BaseCommand.execute = execute_in_block  # type: ignore[method-assign,assignment]


def _names_of(command: BaseCommand) -> set[str]:
    """Return the name of the command, and those of the commands that it derives from."""
    return {base.__module__.rpartition(".")[2] for base in type(command).__mro__}


def _wrap(owner: type, name: str, block: MakeBlock) -> None:
    method = getattr(owner, name)

    @functools.wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        with block():
            return method(*args, **kwargs)

    setattr(owner, name, wrapper)


@functools.cache
def call_before_serving(function: Callable[[], None]) -> None:
    """Call the function in the process of `runserver` that is about to serve.

    staticfiles, Daphne and others replace that command, but each of them checks the migrations in that process.
    """
    if sys.argv[1:2] == ["runserver"]:  # no other command needs this import
        require_use(runserver, "check_migrations")  # the module, because some projects replace its class
    check_migrations = BaseCommand.check_migrations

    @functools.wraps(check_migrations)
    def check_and_call(command: BaseCommand) -> None:
        check_migrations(command)
        if _is_about_to_serve(command):
            function()

    BaseCommand.check_migrations = check_and_call  # type: ignore[method-assign,assignment]


def _is_about_to_serve(command: BaseCommand) -> bool:
    """Return whether the command is a development server, and this is the process that will serve.

    `runserver_plus` also checks the migrations in the reloader's parent, whose code is never reloaded.
    """
    names = _names_of(command)
    if "runserver_plus" in names:
        return os.environ.get("WERKZEUG_RUN_MAIN") == "true" or "--noreload" in sys.argv
    return any(name.startswith("runserver") for name in names)
