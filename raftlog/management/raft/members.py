"""Show the members as the leader knows them: voters, learners, and a change under way.

A voter counts for majorities. A learner gets the log, and does not count. An added node learns first, and becomes a
voter by itself once it has caught up.

columns:
  priority   the voter with the highest one gets the leadership, if it may lead (raft promote ID --priority N)
  may lead   no: its disk is full or does not answer, or its database is not the log's (raft status says what)

examples:
  manage.py raft members
  manage.py raft members --abandon       give up a change whose new voters still learn
  manage.py raft members --json

see also: raft add, raft remove, raft replace, raft promote, raft transfer
"""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from raftlog.cluster.members import Cluster, describe, tolerance
from raftlog.conf import load_settings
from raftlog.consensus.configuration import Configuration
from raftlog.management.confirm import add_noinput_argument
from raftlog.management.output import Output, table

COLUMNS = ("node", "part", "leads", "priority", "may lead", "connected", "lag", "address")


def add_arguments(parser: CommandParser) -> None:
    parser.add_argument("--abandon", action="store_true", help="give up the change that is under way")


def add_change_arguments(parser: CommandParser) -> None:
    """For a verb that calls carry_out()."""
    parser.add_argument("--timeout", type=float, default=60.0, help="seconds to follow the change (default: 60)")
    add_noinput_argument(parser)


def settled_cluster(options: dict[str, Any]) -> Cluster:
    """The cluster, once the change that an interrupted command may have begun is over."""
    cluster = Cluster(load_settings())
    cluster.settle(options["timeout"])
    return cluster


def carry_out(cluster: Cluster, steps: list[Configuration], options: dict[str, Any], output: Output) -> None:
    """Make each step in turn, and follow it until it is done. A step that is in force already is skipped."""
    with output.progress("entries", in_bytes=False) as on_progress:
        for step in steps:
            if step != cluster.configuration:
                cluster.refuse_impossible(step)
                cluster.change_to(step)
                cluster.follow(step, options["timeout"], on_progress)


def run(options: dict[str, Any], output: Output) -> None:
    cluster = Cluster(load_settings())
    if options["abandon"]:
        cluster.request("abandon_change", {})
        cluster.refresh()
    configuration = cluster.configuration
    rows = []
    for node_id, member in cluster.members.items():
        part = "voter" if member["voter"] else "learner"
        if node_id in configuration.goal_voters and node_id not in configuration.voters:
            part = "learner, to become a voter"
        elif configuration.goal_members and node_id not in configuration.goal_members:
            part = f"{part}, to leave"
        is_leader = node_id == cluster.leader_id
        connected = is_leader or member["connected"]
        fit = member["may_lead"] if member["voter"] else None
        rows.append([node_id, part, is_leader, member["priority"], fit, connected, member["lag"], member["address"]])
    output.result(
        {"leader_id": cluster.leader_id, "index": cluster.status["configuration_index"]}
        | {"configuration": cluster.status["configuration"], "members": cluster.members}
    )
    output.line(f"{tolerance(len(configuration.voters))}: {describe(configuration)}", style="bold")
    output.show(table(COLUMNS, rows))
