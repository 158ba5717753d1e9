"""Reads the values of the subcommands' options."""

import argparse
from collections.abc import Iterable
from typing import Any

from django.core.management.base import CommandError


def refuse_empty(parser: argparse.ArgumentParser, options: dict[str, Any]) -> None:
    """An empty value comes from a script's unset variable, and must not select what leaving the option out would."""
    for action in parser._actions:
        value = options.get(action.dest)
        values = value if isinstance(value, list) else [value]
        is_program = action.nargs in (argparse.PARSER, argparse.REMAINDER)  # whose arguments are not ours to judge
        if not is_program and any(isinstance(each, str) and not each.strip() for each in values):
            name = action.option_strings[-1] if action.option_strings else action.metavar or action.dest
            raise CommandError(f"{name} is empty, so nothing was done. Pass a value, or leave it out.")


def is_named(dotted_name: str, given: str) -> bool:
    """Return whether `given` is the name of a command or a task, whole or only its last part, in any case."""
    return given.casefold() in (dotted_name.casefold(), dotted_name.rpartition(".")[2].casefold())


def select_named(dotted_names: Iterable[str], given: str) -> list[str]:
    return sorted({name for name in dotted_names if is_named(name, given)})
