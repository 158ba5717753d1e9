"""Promote a learner to a voter.

examples:
  manage.py raft promote d    make d a voter once it has caught up

see also: raft demote
"""

from typing import Any

from django.core.management.base import CommandParser

from raftlog.management.output import Output
from raftlog.management.raft.members import add_change_arguments, apply_configurations, stable_cluster
from raftlog.operations.membership.members import describe, tolerance


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node_id", help="NODE_ID of a learner")
    add_change_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    change_role(options, output, voter=True)


def change_role(options: dict[str, Any], output: Output, *, voter: bool) -> None:
    """Make the member a voter or a learner, unless it is one already."""
    cluster = stable_cluster(options, output)
    node_id, before = options["node_id"], cluster.configuration
    cluster.member(node_id)  # rejects an unknown ID
    target = before.with_server(node_id, before.servers[node_id], voter=voter)
    apply_configurations(cluster, [target], options, output)
    output.result({"node_id": node_id, "voters": target.voters, "learners": target.learners})
    output.line(f"{describe(target)}: {tolerance(len(target.voters))}", style="green")
