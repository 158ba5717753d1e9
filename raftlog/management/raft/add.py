"""Take nodes into the cluster: they learn first, and become voters once they have caught up.

Start the node on its host first, with an empty folder and database. There NODE_ID is its name, ADDRESS is where the
others reach it, and MEMBERS names the present members. SECRET_KEYS is the same as theirs. The node then waits to
be added.

An added node never costs the cluster its majority, because it counts only once it has caught up. If it makes no
progress for 30 seconds, the change is given up.

Without a name, this verb adds all nodes of MEMBERS that are no members yet, in one change.

examples:
  manage.py raft add                                              after `raft init --adopt`: the other hosts
  manage.py raft add d ws://10.0.0.4:8000
  manage.py raft add d ws://10.0.0.4:8000 e ws://10.0.0.5:8000    both in one change
  manage.py raft add d ws://10.0.0.4:8000 --learner               it gets everything and never votes
"""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.cluster.members import describe, tolerance
from raftlog.conf import load_settings
from raftlog.consensus.configuration import Server
from raftlog.management.output import Output
from raftlog.management.raft.members import add_change_arguments, carry_out, settled_cluster


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "nodes",
        nargs="*",
        metavar="node_id address",
        help="NODE_ID of each new node, and its ADDRESS, ws://host:port or wss://host:port; none: all of MEMBERS",
    )
    parser.add_argument("--learner", action="store_true", help="as a learner, until `raft promote`")
    parser.add_argument("--priority", type=int, default=0, help="who is to lead: see `raft promote` (default: 0)")
    add_change_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    settings = load_settings()
    cluster = settled_cluster(options)
    before = target = cluster.configuration
    added = pairs(options["nodes"]) or {
        node_id: address for node_id, address in settings.members.items() if node_id not in before.servers
    }
    for node_id, address in added.items():
        incarnation = cluster.incarnation_at(address, node_id)
        known = before.servers.get(node_id)
        if known is not None and known.incarnation != incarnation:
            raise CommandError(
                f"{node_id} is a member with another folder than the one at {address}: raft replace {node_id} {address}"
            )
        server = Server(address, incarnation, options["priority"])
        target = target.with_server(node_id, server, voter=not options["learner"])
    output.line(f"{tolerance(len(before.voters))}; then {tolerance(len(target.voters))}")
    carry_out(cluster, [target], options, output)
    output.result({"added": list(added), "voters": target.voters, "learners": target.learners})
    parts = ("learn" if options["learner"] else "vote") + "s" * (len(added) == 1)
    done = f"{', '.join(added)}: added, and {parts}" if added else "All of MEMBERS are members already"
    output.line(f"{done}: {describe(target)}", style="green")


def pairs(words: list[str]) -> dict[str, str]:
    """{node id: address}. Raises CommandError if an address is missing, or if a node is named twice."""
    added = dict(zip(words[::2], words[1::2], strict=False))
    if len(words) % 2:
        raise CommandError(f"{words[-1]} has no address: write node_id address, for each node")
    if 2 * len(added) != len(words):
        raise CommandError(f"a node is named twice: {' '.join(words)}. Name each once")
    return added
