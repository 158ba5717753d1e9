"""Compare the log's time with the members' clocks; set it back if it is far ahead.

Commands see log time as ctx.now. Idempotency keys, sessions and `restore --to-time` use it too.
It follows the clocks of a majority, so one wrong clock does not move it. If the clocks of a
majority were ahead and have been set, log time is still ahead. It then runs at half speed until they agree.

--set-back corrects log time at once, by an entry of the log. Then:
  - ctx.now is earlier than in commands before. The dates in your own tables stay as they are.
  - Idempotency keys from the wrong time are kept for longer. None is forgotten earlier.
  - `restore --to-time` stops before the first entry that is later. For a moment within the wrong time, use
    --to-index.
Locks have a clock of their own, and are not affected.

examples:
  manage.py raft time
  manage.py raft time --set-back
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.cluster.members import Cluster
from raftlog.conf import load_settings
from raftlog.consensus.clocks import duration_in_words
from raftlog.management.confirm import add_noinput_argument, confirm
from raftlog.management.output import Output, table


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--set-back", action="store_true", help="set log time to the clocks of a majority")
    add_noinput_argument(parser)


def run(options: dict[str, Any], output: Output) -> None:
    cluster = Cluster(load_settings())
    ahead = cluster.status["log_time_ahead"]
    words = f"log time is {duration_in_words(ahead)} ahead of the clocks of a majority"
    if not options["set_back"]:
        _show(cluster, output, words if ahead else "log time is right")
        return
    if not ahead:
        raise CommandError("log time is not ahead of the clocks of a majority: there is nothing to set back")
    confirm(output, f"{words}. Set it back? ctx.now is earlier then than it was.", options)
    done = cluster.request("set_time_back", {})
    output.result({"seconds": done["by"] / 1_000_000})
    output.line(f"log time was set back by {duration_in_words(done['by'] / 1_000_000)}", style="green")


def _show(cluster: Cluster, output: Output, words: str) -> None:
    log_time = datetime.fromtimestamp(cluster.status["log_time"] / 1_000_000, UTC)
    members = {node_id: member["clock_error"] for node_id, member in cluster.members.items()}
    output.result(
        {
            "log_time": log_time.isoformat(),
            "ahead": cluster.status["log_time_ahead"],
            "clock_errors": members,
            "wrong": [node_id for node_id, member in cluster.members.items() if member["has_wrong_clock"]],
        }
    )
    rows = [(node_id, "not known" if error is None else f"{error:+.3f} s") for node_id, error in members.items()]
    output.show(table(("node", "its clock, from the median of the voters'"), rows))
    output.line(f"the newest entry is of {log_time:%Y-%m-%d %H:%M:%S} UTC; {words}")
