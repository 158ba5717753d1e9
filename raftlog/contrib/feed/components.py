"""Sends the feed's signals in the node's own process, if they have receivers (parts.py)."""

from collections.abc import Iterator

from raftlog.contrib.feed import follow
from raftlog.contrib.feed.reader import require_feed
from raftlog.operations.node_context import NodeContext
from raftlog.raft.server.component import Component
from raftlog.raft.server.threads import OnDeath, SetStatus


def components(context: NodeContext) -> Iterator[Component]:
    if context.is_dedicated and follow.has_receivers():
        require_feed(context.settings)  # no retry can help, and the receivers' caches would go stale
    yield SignalSender(context.settings.node_id, context.service.died)


class SignalSender(Component):
    """Starts follow_changes() in the node's process.

    The thread of follow_changes() sends the signals. This component's own thread only retries starting that one.
    """

    def __init__(self, node_id: str, on_death: OnDeath) -> None:
        super().__init__(node_id, on_death)
        self.failures = follow.failures
        self.add_thread("feed", self._main)

    def on_serving(self) -> None:
        """Start on this thread, so that the feed begins before the first request can change a row."""
        try:
            self._follow()
        except Exception:  # noqa: BLE001  (the thread meets the error again, and reports it)
            self.wake()

    def _follow(self) -> None:
        if follow.has_receivers():
            follow.follow_changes()

    def _main(self, set_status: SetStatus) -> None:
        set_status("waiting to follow the changes")
        while self.wait_for_work():
            set_status("starting to follow the changes")
            self._follow()
            set_status("waiting to follow the changes")
