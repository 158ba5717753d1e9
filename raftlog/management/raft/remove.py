"""Remove nodes from the cluster. A node stops when it learns that it was removed.

The nodes may be up or down. A leader transfers leadership before it is removed. The change is refused unless a majority
of the remaining voters is up, as `raft status` shows it.

examples:
  manage.py raft remove d
  manage.py raft remove d e --noinput     remove both in a single change
"""

from typing import Any

from django.core.management.base import CommandParser

from raftlog.management.confirm import confirm
from raftlog.management.output import Output
from raftlog.management.raft.members import add_change_arguments, apply_configurations, stable_cluster
from raftlog.operations.membership.members import describe, tolerance


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node_ids", nargs="+", metavar="node_id", help="NODE_ID of a member")
    add_change_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    cluster = stable_cluster(options, output)
    before = target = cluster.configuration
    node_ids = sorted(set(options["node_ids"]))
    for node_id in node_ids:
        cluster.present_or_former_member(node_id)  # refuses a mistyped name
        if node_id in target.servers:
            target = target.without(node_id)
    names = ", ".join(node_ids)
    change = f"Before: {tolerance(len(before.voters))}. After: {tolerance(len(target.voters))}"
    if target != before:
        cluster.refuse_impossible(target)
        confirm(output, f"Remove {names}? {change}.", options)
    apply_configurations(cluster, [target], options, output)
    output.result({"removed": node_ids, "voters": target.voters, "learners": target.learners})
    output.line(f"{names} left the cluster: {describe(target)}", style="green")
