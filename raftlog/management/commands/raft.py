"""`manage.py raft VERB`: finds the verb and runs it. Without a verb it lists them all.

Each module of raftlog.management.raft is one verb. The module's docstring is its help. `add_arguments(parser)` adds its
options. `run(options, output)` does the work, and returns the exit code, or None for 0. A verb of a battery names the
app that it needs as BATTERY. Verbs run on the main thread.
"""

from __future__ import annotations

import argparse
import pkgutil
import sys
from importlib import import_module
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError, CommandParser, DjangoHelpFormatter
from django.db.utils import Error as DatabaseError

from raftlog.contrib import require_app
from raftlog.exceptions import DirectoryInUse, RaftlogError
from raftlog.management import raft
from raftlog.management.output import Output, table

# The end of a verb's help, unless the verb has exit codes of its own.
EXIT_CODES = """
exit codes:
  0  done
  1  refused, failed, or not done in time: the message says why, and what is the case now
"""


class HelpFormatter(DjangoHelpFormatter, argparse.RawDescriptionHelpFormatter):
    """Keeps the line breaks of descriptions and examples."""


class Command(BaseCommand):
    help = "Runs and looks after this host's node of the replicated log. `raft VERB --help` explains each verb."
    requires_system_checks: list[str] = []  # `run` and `check` do them; `status` works in any state

    _wanted = ""  # run_from_argv() sets the word after `raft`; unless that is a verb, all verbs are loaded

    def run_from_argv(self, argv: list[str]) -> None:
        self._wanted = "".join(argv[2:3])
        super().run_from_argv(argv)

    def add_arguments(self, parser: CommandParser) -> None:
        self.subcommands = find_subcommands(self._wanted)
        subcommands = parser.add_subparsers(dest="verb", metavar="VERB")
        for name, subcommand in self.subcommands.items():
            summary, details = help_of(subcommand)
            subparser = subcommands.add_parser(
                name, help=summary, description=summary, epilog=details, formatter_class=HelpFormatter
            )
            if json_help := getattr(subcommand, "JSON_HELP", "print one JSON object instead"):
                subparser.add_argument("--json", action="store_true", help=json_help)
            if hasattr(subcommand, "add_arguments"):
                subcommand.add_arguments(subparser)

    def handle(self, *args: Any, **options: Any) -> None:
        output = Output(self.stdout, self.stderr, as_json=options.get("json", False))
        if options["verb"] is None:
            output.show(
                table(
                    ["verb", "what it does"],
                    [(name, help_of(subcommand)[0]) for name, subcommand in self.subcommands.items()],
                )
            )
            output.line("\nmanage.py raft VERB --help explains one. First of all: manage.py raft check")
            return
        subcommand = self.subcommands[options["verb"]]
        try:
            if hasattr(subcommand, "BATTERY"):
                require_app(subcommand.BATTERY)
            code = subcommand.run(options, output)
        except DirectoryInUse as error:
            raise CommandError(f"{error}. Stop it first, or set another DATA_DIR") from error
        except (RaftlogError, ImproperlyConfigured, DatabaseError, OSError) as error:
            raise CommandError(str(error) or type(error).__name__) from error
        if code:
            sys.exit(code)


def find_subcommands(wanted: str = "") -> dict[str, Any]:
    """Name -> module of all verbs, or of the `wanted` one alone: `raft status` starts faster without the others."""
    modules = {module.name.replace("_", "-"): module.name for module in pkgutil.iter_modules(raft.__path__)}
    names = [wanted] if wanted in modules else sorted(modules)
    return {name: import_module(f"{raft.__name__}.{modules[name]}") for name in names}


def help_of(subcommand: Any) -> tuple[str, str]:
    """The first paragraph of the verb's docstring, and the others. `python -OO` leaves none."""
    summary, _, details = (subcommand.__doc__ or "").partition("\n\n")
    return " ".join(summary.split()), details if "exit codes:" in details else details + EXIT_CODES
