"""Transfer leadership to the given voter, or to the best candidate.

Use this before you take the leader's host down. Writes pause for less than an election timeout. A candidate must be
connected, have all committed entries and be eligible to lead (see `raft members`). Among candidates, the highest
priority wins, then the longest log. A voter with a higher priority than the new leader takes leadership back after a
while; see `raft update`.

On PostgreSQL, the command also waits until the new leader is the primary. Open transactions finish first.

examples:
  manage.py raft transfer
  manage.py raft transfer b
"""

from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import current_settings
from raftlog.management.output import Output
from raftlog.operations.membership.members import Cluster, poll


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node_id", nargs="?", help="the voter that should become the leader")
    parser.add_argument("--timeout", type=float, default=10.0, help="seconds to wait for the transfer (default: 10)")


def run(options: dict[str, Any], output: Output) -> None:
    cluster = Cluster(current_settings())
    before, timeout = cluster.leader_id, options["timeout"]
    changes = options["node_id"] != before
    to = cluster.hand_over(options["node_id"] or "") if changes else before

    def why_unfinished() -> str:
        cluster.refresh()
        if changes and cluster.leader_id == before:
            return f"{to} did not take over within {timeout:g} s; {before} still leads: see `raft status`"
        if (primary := cluster.status.primary) and primary.node_id != cluster.leader_id:
            return (
                f"{cluster.leader_id} leads, but {primary.node_id} is still the primary after {timeout:g} s, so "
                "transactions run on its database server: see `raft status`, or raise --timeout"
            )
        return ""

    if reason := poll(why_unfinished, timeout):
        raise CommandError(reason)
    output.result({"leader_id": cluster.leader_id, "changed": changes})
    if changes:
        output.line(f"{cluster.leader_id} leads in term {cluster.status.current_term}", style="green")
    else:
        output.line(f"{before} is already the leader")
