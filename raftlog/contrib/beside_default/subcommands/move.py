"""Move the rows of models to the database that the router names, from `default` to the replicated one or back.

Run it on one host after `migrate`, while the nodes are running and the site is stopped. It lists the models and asks.
It then copies their rows, with their many-to-many and parent tables and their sequences, compares the copy, and commits
it as one transaction. Rows that migrations have put in the new tables are replaced. No signals are sent. If
content types or permissions move, the missing ones are created.

The old tables get the suffix _moved, and lose their constraints to the other tables. Drop them once you no longer need
them. After an interruption, run the command again.

The old tables' definitions are compared with the new ones'. A loss that changes results or access, such as that of a
constraint, a policy or a grant, stops the move. Any other, such as that of a plain index, is listed.

--dry-run names whatever would stop the move, including each value that the other engine would refuse or change. Run it
with the new code before `migrate`, while the site still runs. It also creates, migrates and removes two scratch
databases, as a test run would, and names a migration that fails there.

examples:
  manage.py raft move --dry-run
  manage.py raft move
  manage.py raft move --keep shop.Product --noinput
  manage.py raft move --leave-behind shop_product.reporting
"""

import os
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from io import StringIO
from typing import Any

from django.apps.registry import Apps
from django.core.management import call_command
from django.core.management.base import CommandError, CommandParser
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.migrations.loader import MigrationLoader
from django.db.models import Model
from rich.table import Table

from raftlog.client.routing import routing_only
from raftlog.conf import Settings, current_settings
from raftlog.contrib.beside_default.moving.findings import Findings, collect_findings
from raftlog.contrib.beside_default.moving.location import LocalCopy, MoveDirection
from raftlog.contrib.beside_default.moving.move import create_new_tables, move_tables, resume_interrupted
from raftlog.contrib.beside_default.moving.new_code import add_worker_argument, try_new_code, warn_of_plain_blocks
from raftlog.contrib.beside_default.moving.new_tables import describe_skipped_sql, drop_unused
from raftlog.contrib.beside_default.moving.plan import (
    Action,
    Plan,
    TableMove,
    models_to_move,
    plan_move,
    reasons_against,
)
from raftlog.contrib.beside_default.moving.returning import returning_models
from raftlog.contrib.beside_default.moving.shared_default import reasons_against_returning
from raftlog.contrib.beside_default.moving.skipped_migrations import refuse_skipped_changes
from raftlog.contrib.beside_default.moving.tables import labels_of
from raftlog.django_internals.migrations import migration_plan
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import PERCENT, Output, table
from raftlog.operations.recovery.copies import refuse_copy
from raftlog.utils import hints
from raftlog.utils.staleness import local_reads
lazy from raftlog.contrib.beside_default.moving.scratch.worker import run_job  # it imports Django's test tools

FRESH_READS = True
NOTHING_TO_MOVE = "Every model's rows are where the router sends it, so there is nothing to move."

type Models = dict[str, list[type[Model]]]  # by the alias of their target


class DefinitionsMissing(CommandError):
    """A refusal after which the new tables must stay, so that the user can add what they lack."""


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--dry-run", action="store_true", help="only show the plan, and whatever would stop it")
    parser.add_argument(
        "--keep",
        nargs="+",
        action="extend",
        default=[],
        metavar="APP.MODEL",
        help="copy nothing for these models, and keep the rows that they have in the database that the router names",
    )
    parser.add_argument(
        "--leave-behind",
        nargs="+",
        action="extend",
        default=[],
        metavar="TABLE.NAME",
        help="move although the new table lacks these definitions of the old one, such as a policy or a role's grants",
    )
    add_noinput_argument(parser)
    add_worker_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    if job := options.get("scratch_job"):
        run_job(job)
        return
    settings = current_settings()
    if settings.database == DEFAULT_DB_ALIAS:
        raise CommandError(
            "The whole database is replicated, so there is nothing to move. To create a cluster from an existing "
            "database, run `manage.py raft init --adopt`."
        )
    if os.environ.get(hints.PLAYGROUND) and connections[DEFAULT_DB_ALIAS].vendor != "sqlite":
        raise CommandError(
            "The playground uses your real 'default', whose rows would move to or from a database that is deleted when "
            "it ends. Run this command outside the playground."
        )
    call_command("check", stdout=StringIO())  # the new database might not store a model's values exactly
    if options["dry_run"]:
        with local_reads():
            try_out(settings, options, output)
    else:
        move(settings, options, output)


def try_out(settings: Settings, options: dict[str, Any], output: Output) -> None:
    directions = {alias: MoveDirection.to(alias, LocalCopy) for alias in (settings.database, DEFAULT_DB_ALIAS)}
    models = {alias: found for alias, direction in directions.items() if (found := models_to_move(direction))}
    for alias in models:
        refuse_skipped_migrations(directions[alias])
    kept = find_kept(options["keep"], models)
    plans = [plan_move(directions[alias], found, kept) for alias, found in models.items()]
    trial = try_new_code(models, output)
    findings = show_or_refuse(settings, plans, options, output, failures=trial.failures)
    output.line(trial.conclusion() if plans else NOTHING_TO_MOVE)
    planned = {each.model._meta.label: describe(plan, each) for plan in plans for each in plan.moves}
    output.result({"models": planned, "warnings": trial.warnings, **findings.as_json()})


def move(settings: Settings, options: dict[str, Any], output: Output) -> None:
    refuse_copy(settings)  # the first step may write only to 'default', which the log does not guard
    resumed = resume_interrupted()
    for alias, tables in resumed.items():
        output.line(f"Finished the interrupted move of {', '.join(tables)} to {alias!r}.")
    aliases = (settings.database, DEFAULT_DB_ALIAS)
    models = {alias: found for alias in aliases if (found := models_to_move(MoveDirection.to(alias)))}
    kept = find_kept(options["keep"], models)
    if not models:
        output.line("Nothing else is to be moved." if resumed else NOTHING_TO_MOVE)
        output.result({"models": {}, **Findings().as_json()})
        remind_of_backups(settings, list(resumed), output)
        return
    if reason := describe_unapplied(aliases):
        # The migration may need these tables, which `migrate` does not create.
        for direction in map(MoveDirection.to, models):
            create_new_tables(direction, returning_models(direction), applied_models(direction.target.alias))
        raise CommandError(reason)
    created = {  # from the migrations' models, whose columns have the order that `migrate` would give them
        alias: create_new_tables(MoveDirection.to(alias), found, applied_models(alias))
        for alias, found in models.items()
    }
    for alias, found in created.items():
        if note := describe_skipped_sql(alias, found):
            output.note(note)
    with dropping_if_stopped(created):
        plans = [plan_move(MoveDirection.to(alias), models[alias], kept) for alias in models]
        findings = show_or_refuse(settings, plans, options, output)
        warn_of_plain_blocks(models, output)
        confirm(output, "Move these models, and rename their old tables?", options)

    results: dict[TableMove, str | None] = {}
    for alias, found in models.items():
        with output.progress("copying", counts=PERCENT) as on_progress:
            results |= move_tables(alias, found, kept, on_progress)
    report(results, findings, output)
    remind_of_backups(settings, [*resumed, *models], output)


@contextmanager
def dropping_if_stopped(created: Models) -> Iterator[None]:
    """Drop the new tables if the move is refused or not confirmed. The earlier release's processes would use them."""
    try:
        yield
    except DefinitionsMissing:
        raise
    except CommandError, KeyboardInterrupt:
        for alias, found in created.items():
            drop_unused(alias, found)
        raise


def remind_of_backups(settings: Settings, targets: list[str], output: Output) -> None:
    if settings.database in targets and not (settings.backup_interval or settings.archive_interval):
        output.line(
            "The backups of 'default' no longer have these rows, and raftlog makes none. Set "
            "RAFTLOG['BACKUP_STORAGE'] and RAFTLOG['BACKUP_INTERVAL'], or run `manage.py raft backup` regularly.",
            style="yellow",
        )


def find_kept(labels: list[str], models: Models) -> set[type[Model]]:
    by_label = {model._meta.label_lower: model for found in models.values() for model in found}
    named = " ".join(labels).replace(",", " ").split()  # as `migrate` lists them
    if unknown := [label for label in named if label.lower() not in by_label]:
        raise CommandError(
            f"--keep names {unknown[0]}, but these are the models to move: {labels_of(by_label.values()) or 'none'}."
        )
    return {by_label[label.lower()] for label in named}


def describe_unapplied(aliases: Collection[str]) -> str:
    """Name the first migration that one of these databases lacks, or return ""."""
    for alias in aliases:
        if plan := migration_plan(connections[alias]):
            return f"{plan[0][0]} has not been applied to {alias!r}. Run `manage.py migrate` first."
    return ""


def applied_models(alias: str) -> Apps:
    """Return the models as the database's applied migrations have left them."""
    loader = MigrationLoader(connections[alias])
    return loader.project_state([key for key in loader.applied_migrations if key in loader.graph.nodes]).apps


def refuse_skipped_migrations(direction: MoveDirection) -> None:
    """Raise the CommandError that `migrate` would raise for a migration that misses the old rows."""
    alias = direction.source.alias
    plan = migration_plan(connections[alias])
    with routing_only():
        refuse_skipped_changes(direction, plan, applied_models(alias))


def show_or_refuse(
    settings: Settings, plans: list[Plan], options: dict[str, Any], output: Output, *, failures: Collection[str] = ()
) -> Findings:
    """Print the plans and what they change. If anything prevents them, raise CommandError with all that was found."""
    findings = collect_findings(plans, options["leave_behind"])
    reasons = [reason for plan in plans for reason in reasons_against(plan, is_dry_run=options["dry_run"])]
    if any(plan.direction.target.alias == DEFAULT_DB_ALIAS and plan.copied() for plan in plans):
        reasons += reasons_against_returning(settings)
    reasons += [*findings.refusals, *failures]
    if reasons:
        warnings = ["", "The following would not stop the move:", *findings.warnings] if findings.warnings else []
        refusal = DefinitionsMissing if findings.refusals else CommandError
        raise refusal("\n".join(["No rows were moved:", *reasons, *warnings]))
    for plan in plans:
        output.show(render_plan(plan))
    for warning in findings.warnings:
        for line in warning.splitlines():
            output.line(line, style="yellow")
    return findings


def render_plan(plan: Plan) -> Table:
    rows = [[each.model._meta.label, each.old_rows, each.new_rows, describe(plan, each)["plan"]] for each in plan.moves]
    return table(["model", *(f"rows in {database.alias}" for database in plan.direction), "plan"], rows)


def describe(plan: Plan, move: TableMove) -> dict[str, Any]:
    target = plan.direction.target
    if move.action is Action.KEEP:
        text = "copy nothing"
    elif move.new_rows:
        text = "replace the rows that migrations have added"
    elif target.was_used(move.table):
        text = "copy, which may bring back deleted rows (see --keep)"
    else:
        text = "copy"
    return {"to": target.alias, "rows": move.old_rows, "plan": text}


def report(moved: dict[TableMove, str | None], findings: Findings, output: Output) -> None:
    results = {
        each.model._meta.label: {"copied": each.old_rows if each.action is Action.COPY else 0, "old_table": name}
        for each, name in moved.items()
    }
    output.result({"models": results, **findings.as_json()})
    output.show(
        table(["model", "rows copied", "old table"], [[label, *each.values()] for label, each in results.items()])
    )
    output.line("The models are now served from their new tables. Drop the old ones once you no longer need them.")
    output.line(
        "Start the site with the new release on every host. The nodes need it too, because they run the commands. "
        "Each follows its web server, and `manage.py raft status` names any that you must restart."
    )
