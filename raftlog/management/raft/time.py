"""Compare log time with the members' clocks, or set log time back if it is far ahead.

Commands see log time as context.now; idempotency keys, client sessions and `restore --to-time` use it too. Log time
follows the clocks of a majority, so one wrong clock has no effect. If a majority's clocks were ahead and have been
corrected, log time stays ahead and runs at half speed until they agree again.

--set-back corrects log time immediately, by appending a log entry. As a result:
  - context.now is earlier than in previous commands. Dates in your own tables are unchanged.
  - Idempotency keys from the affected period are kept longer. None expires early.
  - `restore --to-time` stops before the first entry with a later time. To restore to a point within the affected
    period, use --to-index.
Locks have their own clock and are not affected.

examples:
  manage.py raft time
  manage.py raft time --set-back
"""

from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import current_settings
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import Output, table
from raftlog.operations.membership.members import Cluster
from raftlog.operations.membership.requests import SetTimeBack
from raftlog.raft.consensus.durations import format_duration
from raftlog.utils.times import format_log_time


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--set-back", action="store_true", help="set log time to the clocks of a majority")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    cluster = Cluster(current_settings())
    ahead = cluster.status.log_time_ahead
    summary = f"log time is {format_duration(ahead)} ahead of the clocks of a majority"
    if not options["set_back"]:
        _show(cluster, output, summary if ahead else "log time is correct")
        return
    if not ahead:
        raise CommandError("Log time is not ahead of the clocks of a majority, so there is nothing to set back.")
    confirm(output, f"{summary}. Set it back? context.now will jump backwards.", options)
    seconds = cluster.send(SetTimeBack()).by / 1_000_000
    output.result({"seconds": seconds})
    output.line(f"log time was set back by {format_duration(seconds)}", style="green")


def _show(cluster: Cluster, output: Output, summary: str) -> None:
    log_time = format_log_time(cluster.status.log_time)
    members = {node_id: member.clock_error for node_id, member in cluster.members.items()}
    output.result(
        {
            "log_time": log_time,
            "ahead": cluster.status.log_time_ahead,
            "clock_errors": members,
            "wrong": [node_id for node_id, member in cluster.members.items() if member.has_wrong_clock],
        }
    )
    rows = [(node_id, "unknown" if error is None else f"{error:+.3f} s") for node_id, error in members.items()]
    output.show(table(("node", "clock offset from the voters' median"), rows))
    latest = f"The latest entry is dated {log_time}" if cluster.status.log_time else "No entry has a date yet"
    output.line(f"{latest}; {summary}")
