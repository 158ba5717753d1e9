"""Show who is waiting on each host and for what, who holds locks, the running command, and the slowest recent waits.

Waits of under a tenth of a second are not listed. The recent waits are those of the last 15 minutes.

examples:
  manage.py raft activity
  manage.py raft activity --json
"""

from datetime import UTC, datetime
from typing import Any

import msgspec
from django.core.management.base import CommandParser

from raftlog.conf import current_settings
from raftlog.management.output import Output
from raftlog.operations.status.activity import collect_activity


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--timeout", type=float, default=2.0, help="seconds to wait for each node (default: 2)")


def run(options: dict[str, Any], output: Output) -> None:
    activity = collect_activity(current_settings(), options["timeout"])
    output.result(msgspec.to_builtins(activity._asdict()))
    for delay in activity.delays.values():
        output.line(delay, style="yellow")
    sections = {
        "Waiting": activity.waiting,
        "Holding locks": activity.holding,
        "Running commands": activity.commands,
        "Slowest recent waits": activity.slowest,
    }
    for title, activities in sections.items():
        output.line(title if activities else f"{title}: none", style="bold")
        for each in activities:
            since = datetime.fromtimestamp(each.began_at, UTC).isoformat(timespec="seconds")
            what = f"{each.seconds:.1f} s for {each.event}" if each.event else f"{each.seconds:.1f} s"
            output.line(f"  {since}  node {each.node_id}  {what}  {each.owner}")
            if each.reason:
                output.line(f"      {each.reason}")
