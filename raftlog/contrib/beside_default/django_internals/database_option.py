"""Tells a management command without `--database` from one with `--database=default`, which Django does not."""

import copy
from collections.abc import Callable, Mapping
from functools import partial, wraps
from typing import Any, NamedTuple

from django.core import serializers
from django.core.management.base import BaseCommand
from django.db import DEFAULT_DB_ALIAS

from raftlog.utils.upstream import require

require(BaseCommand, "create_parser", "execute")


class Invocation(NamedTuple):
    command: BaseCommand
    labels: tuple[str, ...]  # the positional arguments
    options: Mapping[str, Any]
    run_on: Callable[[str], Any]  # runs the command with this alias, and returns its output


type Handler = Callable[[Invocation], Any]


class _Unnamed(str):
    """The default of `--database`."""

    command_name: str


def handle_unnamed_database(handlers: Mapping[str, Handler]) -> None:
    """Call a handler instead of the command of its name, whichever app provides that. Call this once."""
    create_parser, execute = BaseCommand.create_parser, BaseCommand.execute

    @wraps(create_parser)
    def create_marking_parser(command: BaseCommand, prog_name: str, subcommand: str, **kwargs: Any) -> Any:
        parser = create_parser(command, prog_name, subcommand, **kwargs)
        if subcommand in handlers and parser.get_default("database") == DEFAULT_DB_ALIAS:
            unnamed = _Unnamed(DEFAULT_DB_ALIAS)
            unnamed.command_name = subcommand
            parser.set_defaults(database=unnamed)
        return parser

    def execute_on(command: BaseCommand, labels: tuple[str, ...], options: dict[str, Any], alias: str) -> Any:
        return execute(command, *labels, **options | {"database": alias})

    @wraps(execute)
    def execute_or_handle(command: BaseCommand, /, *labels: Any, **options: Any) -> Any:
        if not isinstance(database := options.get("database"), _Unnamed):
            return execute(command, *labels, **options)
        handler = handlers[database.command_name]
        return handler(Invocation(command, labels, options, partial(execute_on, command, labels, options)))

    BaseCommand.create_parser = create_marking_parser  # type: ignore[method-assign,assignment]
    BaseCommand.execute = execute_or_handle  # type: ignore[method-assign,assignment]


def fixtures_only_for(alias: str, invocation: Invocation) -> list[str]:
    """Return the files that this `loaddata` would load only into that database, such as seed.replicated.json."""
    search: Any = copy.copy(invocation.command)
    search.app_label, search.format = invocation.options["app_label"], invocation.options["format"]
    search.serialization_formats = serializers.get_public_serializer_formats()

    def file_names(using: str, *parts: str | None) -> set[str]:
        search.using = using
        return set(search.get_targets(*parts))

    found = []
    for label in invocation.labels:
        path, *formats = search.parse_name(label)
        name, directories = search.get_fixture_name_and_dirs(path)
        wanted = file_names(alias, name, *formats) - file_names(DEFAULT_DB_ALIAS, name, *formats)
        for directory in directories:
            found += [file for file, _, _ in search.find_fixture_files_in_dir(directory, name, wanted)]
    return found


def call_if_not_loaded(loaddata: Any, function: Callable[[Any], None]) -> None:
    """Call the function with each model instance of a fixture that the routers keep out of the command's database."""
    save = loaddata.save_obj

    def save_or_call(deserialized: Any) -> bool:
        is_saved: bool = save(deserialized)
        row = deserialized.object
        is_excluded = row._meta.app_config in loaddata.excluded_apps or type(row) in loaddata.excluded_models
        if not (is_saved or is_excluded):
            function(row)
        return is_saved

    loaddata.save_obj = save_or_call
