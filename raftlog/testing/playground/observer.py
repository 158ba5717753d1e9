"""The process that forms a playground's cluster, and then prints a summary of the status whenever it changes.

It has node a's settings. The command's own process has the real ones, so it must use neither a database nor the status.
"""

import dataclasses
import io
import os
import sys
from functools import partial
from typing import Final

from django.core.management import call_command
from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import fetch_status
from raftlog.operations.recovery.adopt import adopt, refuse_unreplicable
from raftlog.operations.status.collect import collect
from raftlog.operations.status.migrations import unapplied_migrations
from raftlog.operations.status.sentences import sentence
from raftlog.testing.playground.plan import CLUSTER, NODE_IDS, Plan
from raftlog.utils import clock
from raftlog.utils.program import migrate_command
from raftlog.utils.staleness import local_reads

DONE: Final = "raftlog: the step is done"
INTERVAL: Final = 0.3  # seconds between two reports
TIMEOUT: Final = 1.0  # seconds for each node's answer


def main() -> None:
    """Form the playground's cluster, and then report its status.

    This writes DONE after the adoption, reads a line once the nodes run, and writes DONE again when they are added.
    """
    plan = Plan.of_this_process()
    _refuse_real_settings(plan)
    settings = current_settings()
    with local_reads():
        BaseCommand().check(databases=[])
        try:
            refuse_unreplicable(settings.database)
            adopt(settings)  # the copy gets a new cluster ID, so no real node would accept it
        except RaftlogError as error:
            raise CommandError(str(error)) from error
        notes = _migration_notes(plan, settings)
    connections.close_all()
    _say(DONE)
    sys.stdin.readline()
    call_command("raft", "add", stdout=io.StringIO())
    for line in (DONE, *notes):
        _say(line)
    _watch(plan, settings)


def _say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def _refuse_real_settings(plan: Plan) -> None:
    """Raise CommandError if this process has the project's real settings instead of the playground's.

    A manage.py may assign DJANGO_SETTINGS_MODULE, and a package may replace django.conf.settings.
    """
    files = [str(connections[alias].settings_dict["NAME"]) for alias in plan.databases]
    if not all(file.startswith(plan.directory + os.sep) for file in files) or current_settings().cluster != CLUSTER:
        raise CommandError(
            "The project ignores DJANGO_SETTINGS_MODULE, so the nodes would use its real database. Set that variable "
            "with os.environ.setdefault() in manage.py."
        )


def _migration_notes(plan: Plan, settings: Settings) -> list[str]:
    """Return a warning for each copied database that has unapplied migrations.

    Like runserver, this only warns, because a migration is worth trying on a cluster.
    """
    aliases = [alias for alias, shared_file in plan.databases.items() if shared_file or alias == settings.database]
    return [
        f"The copy of DATABASES[{alias!r}] has {len(names)} unapplied migration(s), such as {names[0]}. "
        f"To apply them there, run `{migrate_command(alias)}`."
        for alias in aliases
        if (names := unapplied_migrations(alias))
    ]


def _watch(plan: Plan, settings: Settings) -> None:
    said = ""
    while True:
        # Node a knows nothing of the nodes that were added after its death.
        members = {each: plan.address_of(each) for each in NODE_IDS if plan.script_of(each).exists()}
        known = dataclasses.replace(settings, members=members)
        report = collect(known, partial(fetch_status, known, timeout=TIMEOUT), TIMEOUT)
        if (summary := f"{sentence(report)} {report.health}") != said:
            _say(said := summary)
        clock.sleep(INTERVAL)
