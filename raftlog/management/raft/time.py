"""Compare the log's time with the members' clocks; set it back if it is far ahead.

Commands see log time as ctx.now. Idempotency keys, sessions, queued tasks, schedules, cached values and `restore
--to-time` use it too. It follows the clocks of a majority, so one wrong clock does not move it. If the clocks of a
majority were ahead and have been set, log time is still ahead. It then runs at half speed until they agree.

--set-back corrects log time at once, by an entry of the log. Then:
  - ctx.now is earlier than in commands before. The dates in your own tables stay as they are.
  - In the batteries, the time that was left to a cached value or a claim stays the same. A job that ran too early
    runs again at the right time.
  - An app of yours can correct its own dates. If it has a command time_set_back(ctx, *, before: int, by: int), that
    is proposed too. Both are microseconds.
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
from raftlog.exceptions import OutcomeUnknown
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
    proposed = propose_to_apps(before=done["before"], by=done["by"]) if done["by"] else []
    output.result({"seconds": done["by"] / 1_000_000, "commands": proposed})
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


def propose_to_apps(*, before: int, by: int) -> list[str]:
    """Have every app move back the dates that it keeps by log time. Returns the names of the commands.

    Args:
        before: log time as it was, microseconds since the epoch.
        by: how much earlier it is now, microseconds.
    """
    from raftlog.client.command import find_command
    from raftlog.state_machine.registry import registry

    proposed: list[str] = []
    for name, version in dict(registry.known()).items():  # the newest version only, or dates would move twice
        if name.endswith(".time_set_back") and (command := find_command(name, version)) is not None:
            try:
                command.propose(before=before, by=by)
            except Exception as error:  # propose() raises what the app's command has raised
                again = "Only if it was not applied, propose" if isinstance(error, OutcomeUnknown) else "Propose"
                again += f" it again, with before={before} and by={by}"
                again += f". Do the same for each other time_set_back that is not among those done: {proposed}"
                raise CommandError(f"log time was set back, but {name} failed: {error}. {again}") from error
            proposed.append(name)
    return proposed
