"""Finds what would stop the site or its tests after a move, although every row arrives."""

from argparse import SUPPRESS
from collections.abc import Mapping
from typing import NamedTuple

from django.core.management.base import CommandParser
from django.db.models import Model

from raftlog.conf import current_settings
from raftlog.contrib.beside_default.moving.plain_atomic import describe_plain_blocks, find_plain_blocks
from raftlog.contrib.beside_default.moving.scratch.messages import OPTION
from raftlog.contrib.beside_default.moving.scratch.process import migrate_scratch_databases
from raftlog.management.output import PERCENT, Output

type ModelsByTarget = Mapping[str, list[type[Model]]]


class CodeFindings(NamedTuple):
    failures: list[str]  # these fail the dry run
    warnings: list[str]

    def conclusion(self) -> str:
        if self.warnings:
            return "The rows can be moved, but first read the warnings above."
        return "Nothing prevents this move."


def add_worker_argument(parser: CommandParser) -> None:
    parser.add_argument(OPTION, help=SUPPRESS)


def try_new_code(models: ModelsByTarget, output: Output) -> CodeFindings:
    """Do the dry run's checks of the project's code, and print their warnings."""
    if not models:
        return CodeFindings([], [])
    warnings = warn_of_plain_blocks(models, output)
    with output.progress("migrating scratch databases", counts=PERCENT) as on_progress:
        scratch = migrate_scratch_databases(on_progress)
    for warning in scratch.warnings:
        output.note(warning)
    return CodeFindings(scratch.failures, warnings + scratch.warnings)


def warn_of_plain_blocks(models: ModelsByTarget, output: Output) -> list[str]:
    """Print and return the warning about the packages' transactions on `default`, if there is one.

    It is not a refusal, because ATOMIC_REQUESTS may be all that the project needs.
    """
    alias = current_settings().database
    places = find_plain_blocks(models.get(alias, []))
    if not places:
        return []
    warning = describe_plain_blocks(places, alias)
    output.note(warning)
    return [warning]
