"""Writes the public interface into api_snapshot.txt: `python -m tests.api_snapshot`.

The file has no docstrings, so that each line of its diff is a change that users can notice. Signatures are read from
the source, because `inspect` prints annotations differently on each version of Python, as argparse does with its usage.
"""

import argparse
import os
import pkgutil
import textwrap
from collections.abc import Iterator
from pathlib import Path

import django

import raftlog
from raftlog import conf
from tests.api_reference import Kind, declaration_of, documented_members, find, is_internal, sections_of

SNAPSHOT = Path(__file__).with_suffix(".txt")
INDENT = "    "


def render() -> str:
    """Return the text of the snapshot for the current code."""
    sections = {
        "Names in raftlog": sorted(raftlog.__all__),
        "Signatures": _signatures(),
        "Settings": sorted(conf.KNOWN_KEYS),
        "Subcommands": _subcommands(),
    }
    lines = ["# Written by `python -m tests.api_snapshot`. See docs/reference/stability.md before you change a line."]
    for title, section in sections.items():
        lines += ["", f"# {title}", "", *section]
    return "\n".join(lines) + "\n"


def _signatures() -> Iterator[str]:
    for path, members in sorted(documented_members().items()):
        yield path
        for declaration in _declarations(path, members):
            yield textwrap.indent(declaration, INDENT)


def _declarations(path: str, members: list[str]) -> Iterator[str]:
    described, value = find(path), pkgutil.resolve_name(path)
    if isinstance(value, type) and issubclass(value, Exception):
        yield f"caught as {', '.join(sorted(_public_bases(value)))}"
    elif declaration := declaration_of(described):
        yield declaration
    for section in sections_of(described):
        if section.kind is Kind.attributes:
            yield from (f"{each.name}: {each.annotation}" if each.annotation else each.name for each in section.value)
    for member in sorted(members):
        yield declaration_of(described[member])


def _public_bases(error: type[Exception]) -> Iterator[str]:
    """Include indirect bases, because an `except` clause may name any of them."""
    for base in error.__mro__[1:]:
        if issubclass(base, Exception) and not is_internal(f"{base.__module__}.{base.__name__}"):
            yield base.__name__


def _subcommands() -> Iterator[str]:
    from raftlog.management.commands.raft import Command  # needs django.setup()

    parser = Command().create_parser("manage.py", "raft")
    [subparsers] = [action.choices for action in parser._actions if action.dest == "subcommand"]
    for name, subparser in sorted(subparsers.items()):
        yield f"raft {name}"
        for action in subparser._actions:
            if action.dest != "help" and action.help != argparse.SUPPRESS:
                yield INDENT + _argument(action)


def _argument(action: argparse.Action) -> str:
    value = "{" + ",".join(map(str, action.choices)) + "}" if action.choices else action.metavar or action.dest.upper()
    by_count = {0: "", None: value, "?": f"[{value}]", "*": f"[{value} ...]"}
    return f"{', '.join(action.option_strings)} {by_count.get(action.nargs, f'{value} ...')}".strip()


if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
    django.setup()
    SNAPSHOT.write_text(render())
