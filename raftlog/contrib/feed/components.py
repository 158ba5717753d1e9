"""Sends the feed's signals in the node's own process, if they have receivers (parts.py)."""

from __future__ import annotations

from collections.abc import Iterator

from raftlog.contrib.feed.follow import follow_changes, has_receivers
from raftlog.operations.node_context import NodeContext
from raftlog.raft.server.component import Component


def components(context: NodeContext) -> Iterator[Component]:
    yield SignalSender(context.settings.node_id, context.service.died)


class SignalSender(Component):
    def on_serving(self) -> None:
        if has_receivers():
            follow_changes()
