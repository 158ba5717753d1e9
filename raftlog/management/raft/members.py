"""Show the leader's view of the membership: voters, learners and any change in progress.

Voters count toward the majority. Learners receive the log but do not count. A new node starts as a learner and becomes
a voter automatically once it has caught up.

columns:
  priority   the eligible voter with the highest priority becomes the leader (raft update ID --priority N)
  may lead   "no" if the member's disk is full or stalled, or its database does not match the log (see raft status)

examples:
  manage.py raft members
  manage.py raft members --abandon       cancel a change whose new voters are still catching up
  manage.py raft members --json

see also: raft add, raft remove, raft replace, raft promote, raft demote, raft update, raft transfer
"""

from typing import Any

import msgspec
from django.core.management.base import CommandParser

from raftlog.conf import current_settings
from raftlog.management.confirm import add_noinput_argument
from raftlog.management.output import PERCENT, Output, table
from raftlog.operations.membership.members import Cluster, describe, tolerance
from raftlog.raft.consensus.configuration import Configuration

COLUMNS = ("node", "role", "leader", "priority", "may lead", "connected", "lag", "address")


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--abandon", action="store_true", help="cancel the membership change in progress")


def add_change_arguments(parser: CommandParser) -> None:
    """Add the options that apply_configurations() reads."""
    parser.add_argument("--timeout", type=float, default=60.0, help="seconds to wait without progress (default: 60)")
    add_noinput_argument(parser)


def stable_cluster(options: dict[str, Any], output: Output) -> Cluster:
    """Return the cluster once any change started by an interrupted command has finished."""
    cluster = Cluster(current_settings())
    cluster.require_node()
    with output.progress("waiting for any earlier change", counts=PERCENT) as on_progress:
        cluster.wait_until_stable(options["timeout"], on_progress)
    return cluster


def apply_configurations(cluster: Cluster, steps: list[Configuration], options: dict[str, Any], output: Output) -> None:
    """Apply each configuration in turn and wait for it to commit, skipping one that is already in effect."""
    cluster.require_space(steps[-1])
    with output.progress("changing the members", counts=PERCENT) as on_progress:
        for step in steps:
            if step != cluster.configuration:
                cluster.refuse_impossible(step)
                cluster.complete(step, options["timeout"], on_progress)


def run(options: dict[str, Any], output: Output) -> None:
    cluster = Cluster(current_settings())
    if options["abandon"]:
        cluster.abandon()
        cluster.refresh()
    configuration = cluster.configuration
    rows = []
    for node_id, member in cluster.members.items():
        role = "voter" if member.voter else "learner"
        if node_id in configuration.goal_voters and node_id not in configuration.voters:
            role = "learner, becoming a voter"
        elif configuration.goal_members and node_id not in configuration.goal_members:
            role = f"{role}, leaving"
        is_leader = node_id == cluster.leader_id
        connected = is_leader or member.connected
        may_lead = member.may_lead if member.voter else None
        rows.append([node_id, role, is_leader, member.priority, may_lead, connected, member.lag, member.address])
    learners = cluster.status.temporary_learners
    for node_id, each in learners.items():
        rows.append([node_id, "temporary learner", False, None, None, not each.is_silent, each.lag, each.address])
    output.result(
        {"leader_id": cluster.leader_id, "index": cluster.status.configuration_index}
        | {
            "configuration": msgspec.to_builtins(cluster.status.configuration),
            "members": msgspec.to_builtins(cluster.members),
        }
        | {"temporary_learners": msgspec.to_builtins(learners)}
    )
    output.line(f"{tolerance(len(configuration.voters))}: {describe(configuration)}", style="bold")
    output.show(table(COLUMNS, rows))
