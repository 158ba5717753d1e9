"""What a node gives to an optional part, from which that part makes its components (parts.py)."""

from collections.abc import Iterable
from typing import Final, NamedTuple, Protocol

from raftlog.conf import Settings
from raftlog.operations.ask import Connections
from raftlog.parts import ExtensionPoint
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import SendToPeer
from raftlog.raft.server.server import RaftServer


class NodeContext(NamedTuple):
    settings: Settings
    service: RaftServer
    peers: Connections
    send_to_member: SendToPeer  # like peers.send(), but this node is a member too
    has_database: bool  # False if a test or a benchmark has given the node another state machine
    is_dedicated: bool  # whether the process is `raft run`, and not one that acts as the node while it writes


class ComponentsModule(Protocol):
    def components(self, context: NodeContext) -> Iterable[Component]: ...


PART_COMPONENTS: Final = ExtensionPoint[ComponentsModule]("components")
