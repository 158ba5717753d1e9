"""Add nodes to the cluster. They join as learners and become voters once they have caught up.

First start the new node with an empty data directory and database. In the new node's settings, NODE_ID is the node's
name, ADDRESS is where peers reach the node, MEMBERS lists the current members, and SECRET_KEYS matches theirs. The node
then waits to be added.

Adding a node never costs the cluster its majority, because the node only counts after catching up. If the node makes no
progress for 30 seconds, the change is abandoned. Making, sending and installing a snapshot count as progress, and the
command waits until the node has the database. The command first checks that the leader and the new host have the disk
space.

Without arguments, every node in MEMBERS that is not yet a member is added in a single change. Several of these
commands may run at the same time, and then take turns. Repeating the command finishes an interrupted addition, and
never changes a member. For hosts that come and go, see `raft run --temporary`.

examples:
  manage.py raft add                                              add the other hosts after `raft init --adopt`
  manage.py raft add d ws://10.0.0.4:8000
  manage.py raft add d ws://10.0.0.4:8000 e ws://10.0.0.5:8000    add both in a single change
  manage.py raft add d ws://10.0.0.4:8000 --learner               d replicates everything but never votes
"""

from contextlib import suppress
from typing import Any

from django.core.management.base import CommandError, CommandParser

from raftlog.conf import current_settings
from raftlog.management.output import Output
from raftlog.management.raft.members import add_change_arguments, apply_configurations, stable_cluster
from raftlog.operations.membership.members import describe, tolerance
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.membership import ConcurrentChange


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "nodes",
        nargs="*",
        metavar="node_id address",
        help="NODE_ID and ADDRESS (ws://host:port or wss://host:port) of each new node (default: all of MEMBERS)",
    )
    parser.add_argument("--learner", action="store_true", help="keep them as learners until `raft promote`")
    parser.add_argument("--priority", type=int, help="leadership priority; see `raft update` (default: 0)")
    add_change_arguments(parser)


def run(options: dict[str, Any], output: Output) -> None:
    while True:
        with suppress(ConcurrentChange):  # nothing was changed, so begin again with the new members
            return _add(options, output)


def _add(options: dict[str, Any], output: Output) -> None:
    settings = current_settings()
    cluster = stable_cluster(options, output)
    before = target = cluster.configuration
    added = pairs(options["nodes"]) or {
        node_id: address for node_id, address in settings.members.items() if node_id not in before.servers
    }
    for node_id, address in added.items():
        server = cluster.new_server(address, node_id, options["priority"] or 0)
        if node_id not in before.servers:
            target = target.with_server(node_id, server, voter=not options["learner"])
        elif difference := _difference(before, node_id, server, options):
            raise CommandError(f"{node_id} is already a member, but {difference}.")
    apply_configurations(cluster, [target], options, output)
    output.line(f"Before: {tolerance(len(before.voters))}. After: {tolerance(len(target.voters))}.")
    output.result({"added": list(added), "voters": target.voters, "learners": target.learners})
    role = ("learner" if options["learner"] else "voter") + "s" * (len(added) > 1)
    done = f"Added {', '.join(added)} as {role}" if added else "Every node in MEMBERS is already a member"
    output.line(f"{done}: {describe(target)}", style="green")


def _difference(members: Configuration, node_id: str, wanted: Server, options: dict[str, Any]) -> str:
    """Return how a member differs from the node to add, with the subcommand that changes that, or ""."""
    known = members.servers[node_id]
    if known.incarnation != wanted.incarnation:
        return (
            f"the node at {wanted.address} has a different data directory. "
            f"Use `manage.py raft replace {node_id} {wanted.address}`"
        )
    if options["learner"] and members.is_voter(node_id):
        return f"it is a voter. Use `manage.py raft demote {node_id}`"
    if not options["learner"] and not members.is_voter(node_id):
        return f"it is a learner. Use `manage.py raft promote {node_id}`"
    if known.address != wanted.address:
        return f"at {known.address}. Use `manage.py raft update {node_id} --address {wanted.address}`"
    if options["priority"] not in (None, known.priority):
        return f"with priority {known.priority}. Use `manage.py raft update {node_id} --priority {wanted.priority}`"
    return ""


def pairs(arguments: list[str]) -> dict[str, str]:
    """Return {node ID: address}. Raises CommandError if an address is missing or a node is listed twice."""
    added = dict(zip(arguments[::2], arguments[1::2], strict=False))
    if len(arguments) % 2:
        raise CommandError(f"{arguments[-1]} has no address. Pass an ID and an address for each node.")
    if 2 * len(added) != len(arguments):
        raise CommandError(f"A node is listed twice: {' '.join(arguments)}. List each node once.")
    return added
