"""Put a new node in the place of a member whose host or folder is gone.

If the new node has another name, both changes are one step: the old member leaves at the moment at which the new
one votes. If it has the same name, there are two steps. The old incarnation is removed first, because a node with
an emptied folder has forgotten its votes. Then the new one learns, and becomes a voter.

Start the new node first, as for `raft add`. Its MEMBERS lists the present members.

examples:
  manage.py raft replace c ws://10.0.0.3:8000                 c again, with an empty folder
  manage.py raft replace c ws://10.0.0.9:8000 --by c2         another node instead
"""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from raftlog.cluster.members import describe, tolerance
from raftlog.consensus.configuration import Server
from raftlog.management.confirm import confirm
from raftlog.management.output import Output
from raftlog.management.raft.members import add_change_arguments, carry_out, settled_cluster


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node_id", help="the member that is gone")
    parser.add_argument("address", help="ADDRESS of the new node")
    parser.add_argument("--by", metavar="NODE_ID", help="NODE_ID of the new node (default: the same)")
    add_change_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    cluster = settled_cluster(options)
    old, new, address = options["node_id"], options["by"] or options["node_id"], options["address"]
    member, before = cluster.present_or_former_member(old), cluster.configuration
    server = Server(address, cluster.incarnation_at(address, new), member["priority"])
    # An interrupted run may have removed the old member, or added the new one as well.
    is_there = old in before.servers and before.servers[old].incarnation != server.incarnation
    without = before.without(old) if is_there else before
    target = without.with_server(new, server, voter=member["voter"])
    steps = [without, target] if is_there and old == new and member["voter"] else [target]
    if target != before:
        cluster.refuse_impossible(steps[0])
        confirm(output, f"Replace {old} by {new} at {address}? {tolerance(len(before.voters))} now.", options)
    carry_out(cluster, steps, options, output)
    output.result({"replaced": old, "by": new, "voters": target.voters, "learners": target.learners})
    output.line(f"{new} is in the place of {old}: {describe(target)}", style="green")
