"""Reads the values of the subcommands' options."""

import argparse
import difflib
from collections.abc import Iterable
from typing import Any, Final

from django.core.management.base import CommandError

MAX_SUGGESTIONS: Final = 10


def refuse_empty(parser: argparse.ArgumentParser, options: dict[str, Any]) -> None:
    """Raise CommandError if an option has an empty value.

    Such a value usually comes from an unset variable in a script, and must not have the same effect as leaving the
    option out.
    """
    for action in parser._actions:
        value = options.get(action.dest)
        values = value if isinstance(value, list) else [value]
        is_program = action.nargs in (argparse.PARSER, argparse.REMAINDER)  # whose arguments are not ours to judge
        if not is_program and any(isinstance(each, str) and not each.strip() for each in values):
            name = action.option_strings[-1] if action.option_strings else action.metavar or action.dest
            raise CommandError(f"{name} is empty, so nothing was done. Pass a value, or leave it out.")


def select_name(names: Iterable[str], given: str, *, option: str, kind: str) -> str:
    """Return the one of the dotted `names` that `given` means: whole or only its last part, in any case.

    Args:
        names: All that exist, and not only those that other options select, so that a name always means the same.
        option: The option whose value is `given`, for the error.
        kind: What the names belong to, such as "task", for the error.

    Raises:
        CommandError: `given` means none of the names, or several.
    """
    known = sorted(set(names))
    if given in known:
        return given
    found = [name for name in known if given.casefold() in (name.casefold(), _last_part(name))]
    if len(found) == 1:
        return found[0]
    if found:
        raise CommandError(f"{option} {given} can mean {' or '.join(found)}, so nothing was done. Pass the whole name.")
    raise CommandError(f"{option} {given} is not the name of a {kind}, so nothing was done. {_advice(known, given)}")


def _advice(known: list[str], given: str) -> str:
    """Return a sentence that lists the names that are near `given`, or else the first few of all."""
    near_parts = difflib.get_close_matches(_last_part(given), set(map(_last_part, known)), MAX_SUGGESTIONS)
    near = [name for part in near_parts for name in known if _last_part(name) == part]
    near = near or difflib.get_close_matches(given, known, MAX_SUGGESTIONS)
    if near:
        return f"Did you mean {' or '.join(near[:MAX_SUGGESTIONS])}?"
    if not known:
        return "There are none."
    rest = f", and {len(known) - MAX_SUGGESTIONS:,} more" if len(known) > MAX_SUGGESTIONS else ""
    return f"The names are {', '.join(known[:MAX_SUGGESTIONS])}{rest}."


def _last_part(name: str) -> str:
    return name.rpartition(".")[2].casefold()
