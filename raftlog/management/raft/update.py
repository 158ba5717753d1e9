"""Change a member's address or leadership priority.

The voter with the highest priority becomes the leader once it has been up, caught up and eligible to lead for ten
election timeouts. Priorities start at 0, and equal priorities express no preference.

examples:
  manage.py raft update d --address ws://10.0.0.7:8000   tell the other members where to reach d
  manage.py raft update d --priority 10                  make d the leader whenever possible
"""

from typing import Any

import msgspec
from django.core.management.base import CommandError, CommandParser

from raftlog.conf.addresses import clean_address
from raftlog.management.output import Output
from raftlog.management.raft.members import add_change_arguments, apply_configurations, stable_cluster


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("node_id", help="NODE_ID of a member")
    parser.add_argument("--address", help="the new address, ws://host:port or wss://host:port")
    parser.add_argument("--priority", type=int, help="the new priority, an integer")
    add_change_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    changes = {name: options[name] for name in ("address", "priority") if options[name] is not None}
    if not changes:
        raise CommandError("Pass --address, --priority or both.")
    if "address" in changes:
        try:
            changes["address"] = clean_address(changes["address"])
        except ValueError as error:
            raise CommandError(f"--address {changes['address']}: {error}. Use ws://host:port.") from error
    cluster = stable_cluster(options, output)
    node_id = options["node_id"]
    member, before = cluster.member(node_id), cluster.configuration
    server = msgspec.structs.replace(before.servers[node_id], **changes)
    apply_configurations(cluster, [before.with_server(node_id, server, voter=member.voter)], options, output)
    output.result({"node_id": node_id, "address": server.address, "priority": server.priority})
    output.line(f"{node_id} has address {server.address} and priority {server.priority}", style="green")
