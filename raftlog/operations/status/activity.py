"""Collects the waits and the holders of locks from all members, for `raft activity` and the admin."""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import msgspec

from raftlog.client.waits import Activity
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import in_parallel, send
from raftlog.operations.status.without_node import runs_without_node
from raftlog.raft.server.node_request import NodeRequest

SLOWEST_SHOWN: Final = 20


class NodeActivity(msgspec.Struct):
    """The activities on one host, as its node reports them. `delay` says why the node itself is slow, or is ""."""

    delay: str
    activities: list[Activity] = []
    addresses: dict[str, str] = {}  # of the members
    commands: list[Activity] = []  # the call that its worker is running, if any. `owner` is the command's name


class GetActivity(NodeRequest[NodeActivity], frozen=True, tag="activity"):
    pass


class ClusterActivity(NamedTuple):
    """The activities on all hosts.

    Each list begins with the longest. `delays` has a sentence for each node that is slow or does not respond.
    """

    delays: dict[str, str]
    waiting: list[Activity]
    holding: list[Activity]
    slowest: list[Activity]  # of the recent waits that are over
    commands: list[Activity]  # that are running


def ask_members(members: Iterable[str], fetch: Callable[[str], NodeActivity]) -> dict[str, NodeActivity]:
    """Call `fetch` with the ID of each member in parallel."""

    def ask_member(node_id: str) -> NodeActivity:
        try:
            return fetch(node_id)
        except RaftlogError, OSError:
            return NodeActivity(f"node {node_id} does not respond")

    return in_parallel(ask_member, sorted(members))


def collect_activity(settings: Settings, timeout: float) -> ClusterActivity:
    """Query all members. `timeout` is the seconds to wait for each connection and each response."""
    if runs_without_node(settings):  # only a node collects the waits of processes
        return ClusterActivity({}, [], [], [], [])
    here, addresses = settings.node_id, dict(settings.members)

    def fetch(node_id: str) -> NodeActivity:
        return send(settings, GetActivity(), target=None if node_id == here else addresses[node_id], timeout=timeout)

    nodes = ask_members([here], fetch)
    addresses = nodes[here].addresses or addresses
    nodes |= ask_members(addresses.keys() - {here}, fetch)
    found = sorted((each for node in nodes.values() for each in node.activities), key=lambda each: -each.seconds)
    return ClusterActivity(
        delays={node_id: node.delay for node_id, node in sorted(nodes.items()) if node.delay},
        waiting=[each for each in found if each.event and not each.is_over],
        holding=[each for each in found if not each.event],
        slowest=[each for each in found if each.is_over][:SLOWEST_SHOWN],
        commands=[each for node in nodes.values() for each in node.commands],
    )
