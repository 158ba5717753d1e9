"""`manage.py raft SUBCOMMAND`: dispatches to a subcommand, or lists them all if none is given.

Each module in raftlog.management.raft is a subcommand, and its docstring is the help text. `add_arguments(parser)` adds
the subcommand's options. `run(options, output)` does the work on the main thread and returns the exit code, or None for
0. The optional parts add their own subcommands (parts.py).

Subcommands read this host's database as it is, because they must work during an outage. One that runs the project's
code sets FRESH_READS.
"""

from __future__ import annotations

import argparse
import pkgutil
import sys
from contextlib import nullcontext
from importlib import import_module
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError, CommandParser, DjangoHelpFormatter
from django.db.utils import Error as DatabaseError

from raftlog import parts
from raftlog.apply.failures import lacks_schema
from raftlog.conf import load_settings
from raftlog.conf.platforms import IS_WINDOWS, USE_WSL, require_unix
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.storage import DirectoryInUse
from raftlog.management import raft
from raftlog.management.output import Output
from raftlog.utils.staleness import local_reads

# Appended to the help of subcommands that do not document their own exit codes.
EXIT_CODES = """
exit codes:
  0  success
  1  refused, failed or timed out; the message gives the reason and the current state
"""


# The groups of `raft --help`, as in the reference. A part's subcommand names its own group in GROUP.
GROUPS = {
    "Everyday": ("status", "run", "check-host", "drain", "dashboard-url", "metrics"),
    "Membership": ("members", "add", "remove", "replace", "promote", "demote", "update", "transfer", "time"),
    "Data": (
        *("init", "leave", "recover", "check-integrity", "repair"),
        *("check-replicas", "compact", "vacuum", "certificates"),
    ),
    "Debugging": ("log", "scheduled", "activity", "threads"),
}


class HelpFormatter(DjangoHelpFormatter, argparse.RawDescriptionHelpFormatter):
    """Keeps the line breaks of descriptions and examples."""


class Command(BaseCommand):
    help = "Runs and administers this host's raftlog node. Use `raft SUBCOMMAND --help` for details."
    requires_system_checks: list[str] = []  # `run` and `check-host` run them; `status` must work in any state

    _wanted = ""  # the argument after `raft`; if that argument is not a subcommand, all subcommands are loaded

    def run_from_argv(self, argv: list[str]) -> None:
        if IS_WINDOWS:  # Django would print a traceback for the error of add_arguments()
            sys.exit(USE_WSL)
        self._wanted = "".join(argv[2:3])
        super().run_from_argv(argv)

    def add_arguments(self, parser: CommandParser) -> None:
        require_unix()
        self.subcommands = find_subcommands(self._wanted)
        parser.description = f"{self.help}\n\n{list_subcommands(self.subcommands)}"
        parser.formatter_class = HelpFormatter
        subcommands = parser.add_subparsers(dest="subcommand", metavar="SUBCOMMAND", help="one of the above")
        for name, subcommand in self.subcommands.items():
            summary, details = help_of(subcommand)
            subparser = subcommands.add_parser(name, description=summary, epilog=details, formatter_class=HelpFormatter)
            if json_help := getattr(subcommand, "JSON_HELP", "print the result as a JSON object"):
                subparser.add_argument("--json", action="store_true", help=json_help)
            if hasattr(subcommand, "add_arguments"):
                subcommand.add_arguments(subparser)

    def handle(self, *args: Any, **options: Any) -> None:
        output = Output(self.stdout, self.stderr, as_json=options.get("json", False))
        if options["subcommand"] is None:
            output.line(list_subcommands(self.subcommands))
            output.line("\nUse `manage.py raft SUBCOMMAND --help` for details. Start with `manage.py raft check-host`.")
            return
        subcommand = self.subcommands[options["subcommand"]]
        try:
            with nullcontext() if getattr(subcommand, "FRESH_READS", False) else local_reads():
                code = subcommand.run(options, output)
        except DirectoryInUse as error:
            raise CommandError(f"{error}. Stop it first. No two nodes can share a DATA_DIR") from error
        except (RaftlogError, ImproperlyConfigured, DatabaseError, OSError) as error:
            raise CommandError(describe_error(error)) from error
        if code:
            sys.exit(code)


def describe_error(error: Exception) -> str:
    """Add the unapplied migrations to an error about a missing table or column."""
    text = str(error) or type(error).__name__
    if not (isinstance(error, DatabaseError) and lacks_schema(error)):
        return text
    from raftlog.operations.status.migrations import describe_unapplied, unapplied_migrations  # a slow import

    alias = load_settings().database
    first_line = text.partition("\n")[0]  # PostgreSQL quotes the statement below it
    return f"{first_line}. {describe_unapplied(alias, unapplied_migrations(alias))}".rstrip()


def find_subcommands(wanted: str = "") -> dict[str, Any]:
    """Map names to subcommand modules. If `wanted` is one of them, only that module is imported, for a faster start."""
    own = [f"{raft.__name__}.{module.name}" for module in pkgutil.iter_modules(raft.__path__)]
    modules = {path.rpartition(".")[2].replace("_", "-"): path for path in [*own, *parts.subcommands()]}
    names = [wanted] if wanted in modules else sorted(modules)
    return {name: import_module(modules[name]) for name in names}


def list_subcommands(subcommands: dict[str, Any]) -> str:
    """Return each subcommand with its summary, in groups."""
    groups = {title: [name for name in names if name in subcommands] for title, names in GROUPS.items()}
    for name, subcommand in subcommands.items():
        if hasattr(subcommand, "GROUP"):
            groups.setdefault(subcommand.GROUP, []).append(name)
    width = max(map(len, subcommands))
    return "\n\n".join(
        "\n".join([f"{title}:", *(f"  {name:{width}}  {help_of(subcommands[name])[0]}" for name in names)])
        for title, names in groups.items()
        if names
    )


def help_of(subcommand: Any) -> tuple[str, str]:
    """Split the subcommand's docstring into summary and details. There are no docstrings under `python -OO`."""
    summary, _, details = (subcommand.__doc__ or "").partition("\n\n")
    return " ".join(summary.split()), details if "exit codes:" in details else details + EXIT_CODES
