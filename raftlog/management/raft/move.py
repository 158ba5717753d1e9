"""Copy the rows of models that have become replicated from `default` to the replicated database.

Run it on one host after `migrate`, while the nodes are running. It lists the models and asks. It then copies their
rows, with their many-to-many and parent tables and their sequences, compares the copy, and commits it as one
transaction. Rows that migrations have put in the new tables are replaced. No signals are sent.

The old tables get the suffix _moved, and lose their constraints to the other tables of `default`. Drop them once you
no longer need them. After an interruption, run the command again.

examples:
  manage.py raft move
  manage.py raft move --keep shop.Product --noinput
"""

import os
from io import StringIO
from typing import Any

from django.apps import apps
from django.core.management import call_command
from django.core.management.base import CommandError, CommandParser
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.migrations.executor import MigrationExecutor
from django.db.models import Model
from rich.table import Table

from raftlog.client.beside_default.tables import is_elsewhere
from raftlog.conf import current_settings
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import PERCENT, Output, table
from raftlog.operations.moving import records
from raftlog.operations.moving.move import create_new_tables, move_tables, release
from raftlog.operations.moving.new_tables import describe_skipped_sql
from raftlog.operations.moving.plan import Action, TableMove, plan_move
from raftlog.operations.moving.tables import is_movable, labels_of, left_behind
from raftlog.utils import hints

FRESH_READS = True


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--keep",
        nargs="+",
        action="extend",
        default=[],
        metavar="APP.MODEL",
        help="copy nothing for these models, and keep the rows that they have in the replicated database",
    )
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    alias = current_settings().database
    if alias == DEFAULT_DB_ALIAS:
        raise CommandError(
            "The whole database is replicated, so there is nothing to move. To create a cluster from an existing "
            "database, run `manage.py raft init --adopt`."
        )
    if os.environ.get(hints.PLAYGROUND) and connections[DEFAULT_DB_ALIAS].vendor != "sqlite":
        raise CommandError(
            "The playground uses your real 'default', whose rows would move to a database that is deleted when it "
            "ends. Run this command outside the playground."
        )
    call_command("check", stdout=StringIO())  # the new database might not store a model's values exactly
    models = left_behind(alias)
    absent = waiting_without_old_table(alias, models)
    kept = find_kept(options["keep"], [*models, *absent])
    if unnamed := [model for model in absent if model not in kept]:
        raise CommandError(
            f"This host's 'default' has no old table for {labels_of(unnamed)}. Run this command on the host that has "
            "the rows, or give a table whose name ends in _moved its former name. If the rows are gone, name these "
            "models after --keep."
        )
    if not models and not absent:
        output.line("No replicated model has a table in 'default', so there is nothing to move.")
        output.result({"models": {}})
        return
    refuse_unapplied(alias)
    output.show(render_plan(alias, plan_move(alias, models, kept)))
    confirm(output, f"Move these models to {alias!r}, and rename their tables in 'default'?", options)

    if note := describe_skipped_sql(alias, create_new_tables(alias, models)):
        output.note(note)
    with output.progress("copying", counts=PERCENT) as on_progress:
        moved = move_tables(alias, models, kept, on_progress)
    release(alias, absent)
    report(moved, output)


def waiting_without_old_table(alias: str, old: list[type[Model]]) -> list[type[Model]]:
    waiting = {table for table, record in records.read(alias).items() if records.is_waiting(alias, table, record)}
    models = [model for model in apps.get_models(include_auto_created=True) if model._meta.db_table in waiting]
    return [each for each in models if is_movable(each) and is_elsewhere(each, DEFAULT_DB_ALIAS) and each not in old]


def find_kept(labels: list[str], models: list[type[Model]]) -> set[type[Model]]:
    by_label = {model._meta.label_lower: model for model in models}
    named = " ".join(labels).replace(",", " ").split()  # as `migrate` lists them
    if unknown := [label for label in named if label.lower() not in by_label]:
        raise CommandError(
            f"--keep names {unknown[0]}, but these are the models to move: {labels_of(models) or 'none'}."
        )
    return {by_label[label.lower()] for label in named}


def refuse_unapplied(alias: str) -> None:
    for each in (DEFAULT_DB_ALIAS, alias):
        executor = MigrationExecutor(connections[each])
        if plan := executor.migration_plan(executor.loader.graph.leaf_nodes()):
            raise CommandError(f"{plan[0][0]} has not been applied to {each!r}. Run `manage.py migrate` first.")


def render_plan(alias: str, moves: list[TableMove]) -> Table:
    recorded = records.read(alias)

    def describe(move: TableMove) -> str:
        if move.action is Action.KEEP:
            return "copy nothing"
        if move.new_rows:
            return "replace the rows that migrations have added"
        is_unused = records.is_waiting(alias, move.table, recorded.get(move.table))
        return "copy" if is_unused else "copy, which may bring back deleted rows (see --keep)"

    rows = [[move.model._meta.label, move.old_rows, move.new_rows, describe(move)] for move in moves]
    return table(["model", "rows in default", f"rows in {alias}", "plan"], rows)


def report(moved: dict[str, tuple[TableMove, str]], output: Output) -> None:
    results = {
        label: {"copied": move.old_rows if move.action is Action.COPY else 0, "old_table": name}
        for label, (move, name) in moved.items()
    }
    output.result({"models": results})
    output.show(
        table(["model", "rows copied", "old table"], [[label, *each.values()] for label, each in results.items()])
    )
    output.line("The models now use the replicated database. Drop the old tables once you no longer need them.")
