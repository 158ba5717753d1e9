"""The node's component that tells `raft move` whether the hosts share `default` (parts.py)."""

from collections.abc import Iterator

from raftlog.contrib.beside_default.moving.shared_default import DefaultProbe
from raftlog.operations.node_context import NodeContext
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import Handlers, handlers_of


def components(context: NodeContext) -> Iterator[Component]:
    yield DefaultProber(context.settings.node_id, context.service.died)


class DefaultProber(Component):
    """Answers the probes of `default`. It has no threads."""

    def handlers(self) -> Handlers:
        return handlers_of(DefaultProbe())
