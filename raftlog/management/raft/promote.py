"""Make a learner a voter, a voter a learner, or change a member's address or priority.

The voter with the highest priority gets the leadership. It must be up, have all entries and be able to lead, for
ten election timeouts. All priorities are 0 at first. Equal priorities decide nothing.

examples:
  manage.py raft promote d                                a voter, once it has caught up
  manage.py raft promote d --learner                      a learner: it counts for nothing any more
  manage.py raft promote d --address ws://10.0.0.7:8000   where the others reach it from now on
  manage.py raft promote d --priority 10                  it is to lead, whenever it can
"""

from __future__ import annotations

from typing import Any

import msgspec
from django.core.management.base import CommandError, CommandParser

from raftlog.cluster.members import describe, tolerance
from raftlog.conf import parse_address
from raftlog.management.output import Output
from raftlog.management.raft.members import add_change_arguments, carry_out, settled_cluster


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node_id", help="NODE_ID of a member")
    parser.add_argument("--learner", action="store_true", help="make it a learner")
    parser.add_argument("--address", help="its new address")
    parser.add_argument("--priority", type=int, help="its new priority, an integer (at first: 0)")
    add_change_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    if options["address"] is not None:
        try:
            parse_address(options["address"])
        except ValueError as error:
            raise CommandError(f"--address {options['address']}: {error}. Write ws://host:port") from error
    cluster = settled_cluster(options)
    node_id = options["node_id"]
    member, before = cluster.member(node_id), cluster.configuration
    given = {name: options[name] for name in ("address", "priority") if options[name] is not None}
    # A new address or priority alone leaves a learner a learner.
    voter = not options["learner"] and (member["voter"] or not given)
    target = before.with_server(node_id, msgspec.structs.replace(before.servers[node_id], **given), voter=voter)
    carry_out(cluster, [target], options, output)
    priority = target.priority_of(node_id)
    members = {"voters": target.voters, "learners": target.learners}
    output.result({"node_id": node_id, "priority": priority, **members})
    output.line(f"{describe(target)}: {tolerance(len(target.voters))}; {node_id} has priority {priority}", "green")
