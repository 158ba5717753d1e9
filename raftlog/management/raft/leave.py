"""Remove raftlog from this host's database, so that you can return to Django's stock ENGINE.

Your tables are left unchanged. The command drops raftlog's own tables (and its functions and triggers on
PostgreSQL) and moves the data directory aside. Scheduled calls that have not run yet are deleted, so you must confirm
their number. If the command is interrupted, run it again.

First stop the site on every host, then this host's node. Leave the other nodes running, because the command asks them
whether this database has every acknowledged write. The command refuses if they have later writes, if too few of them
respond, or if the database is empty or has diverged. Use --force to continue anyway, for example if they are
permanently gone, or if the cluster carries on without this host (run `raft remove` first in that case).

examples:
  manage.py raft leave
  manage.py raft leave --noinput --json
  manage.py raft leave --force
"""

import os
from typing import Any

from django.conf import settings as django_settings
from django.core.management.base import CommandError, CommandParser
from django.db import connections

from raftlog.backends import ENGINES
from raftlog.conf import current_settings
from raftlog.management.confirm import add_confirm_arguments, confirm_loss, refuse_running_node
from raftlog.management.output import Output
from raftlog.operations.recovery.adopt import leave
from raftlog.operations.recovery.behind import reasons_to_be_behind
from raftlog.operations.recovery.copies import refuse_copy
from raftlog.operations.recovery.empty import now_stamp
from raftlog.operations.recovery.losses import lost_by_leaving


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--force", action="store_true", help="leave even if the database may lack acknowledged writes")
    add_confirm_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    refuse_copy(settings)
    refuse_running_node(settings, "Stop it first, but leave the other nodes running.")
    name = connections[settings.database].settings_dict["NAME"]
    if behind := reasons_to_be_behind(settings):
        warning = f"{name} may be behind the cluster: {'; '.join(behind)}."
        if not options["force"]:
            raise CommandError(
                f"{warning} Nothing was changed. Stop the site on every host, and run all nodes until `manage.py raft "
                "status` shows that none is behind. Then stop only this node, and try again. To take the database as "
                "it is, use --force."
            )
        output.line(warning, style="yellow")
    question = f"Remove raftlog from {name}? The database will no longer be replicated, and no command can be proposed."
    confirm_loss(output, question, lost_by_leaving(settings), options)
    done = leave(settings, now_stamp())
    for line in done:
        output.line(line)
    ours = connections[settings.database].settings_dict["ENGINE"]
    engine = next((stock for stock, name in ENGINES.items() if name == ours), ours)
    step = f"set the ENGINE of DATABASES[{settings.database!r}] to {engine!r}"
    if engine == ours:
        step = f"derive the backend {engine!r} from Django's own"
    step += ", and remove raftlog from MIDDLEWARE, DATABASE_ROUTERS and INSTALLED_APPS"
    if django_settings.SETTINGS_MODULE == "raftlog.settings":
        engine, wrapped = django_settings.RAFTLOG_WRAPPED_ENGINE, os.environ["RAFTLOG_WRAPPED_SETTINGS"]
        step = f"set DJANGO_SETTINGS_MODULE to {wrapped}"
    output.line(f"Now {step}. Writes on other hosts no longer reach this database.", style="green")
    output.result({"node_id": settings.node_id, "done": done, "engine": engine, "behind": behind})
