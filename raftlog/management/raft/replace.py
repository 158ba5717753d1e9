"""Replace a member whose host or data directory is gone with a new node.

If the new node has a different ID, this is a single change: the old member leaves at the moment the new one becomes a
voter. If the new node has the same ID, the old incarnation is removed first, because a node with an empty data
directory has forgotten its votes. The new node then catches up and becomes a voter.

Start the new node first, as for `raft add`, with the current members in the new node's MEMBERS.

examples:
  manage.py raft replace c ws://10.0.0.3:8000                 the same ID, with an empty data directory
  manage.py raft replace c d ws://10.0.0.4:8000               a different node
"""

from typing import Any

from django.core.management.base import CommandParser

from raftlog.management.confirm import confirm
from raftlog.management.output import Output
from raftlog.management.raft.members import add_change_arguments, apply_configurations, stable_cluster
from raftlog.operations.membership.members import describe, tolerance


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node_id", help="the member that is gone")
    parser.add_argument("new_node_id", nargs="?", help="NODE_ID of the new node (default: the same)")
    parser.add_argument("address", help="ADDRESS of the new node")
    add_change_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    cluster = stable_cluster(options, output)
    old, new, address = options["node_id"], options["new_node_id"] or options["node_id"], options["address"]
    member, before = cluster.present_or_former_member(old), cluster.configuration
    server = cluster.new_server(address, new, member.priority)
    # An interrupted run may have removed the old member, or added the new one as well.
    is_there = old in before.servers and before.servers[old].incarnation != server.incarnation
    without = before.without(old) if is_there else before
    target = without.with_server(new, server, voter=member.voter)
    steps = [without, target] if is_there and old == new and member.voter else [target]
    if target != before:
        cluster.refuse_impossible(steps[0])
        confirm(output, f"Replace {old} with {new} at {address}? Currently {tolerance(len(before.voters))}.", options)
    apply_configurations(cluster, steps, options, output)
    output.result({"replaced": old, "by": new, "voters": target.voters, "learners": target.learners})
    output.line(f"Replaced {old} with {new}: {describe(target)}", style="green")
