"""Everything that raftlog does with the state of Daphne's server, and the methods of Daphne's that raftlog overrides.

Daphne documents none of its classes, so any release may change these. Importing this module installs Twisted's asyncio
reactor, as daphne.py describes.
"""

import asyncio
from typing import Any

from daphne.server import Server  # isort: skip  (first, because this import installs the reactor)
from daphne.http_protocol import HTTPFactory, WebRequest
from daphne.ws_protocol import WebSocketProtocol
from twisted.internet import defer

from raftlog.utils.upstream import require, require_key

require(Server, "create_application", "protocol_disconnected", "handle_reply", "kill_all_applications")
require(Server, "connections", "abort_start", "endpoints", "ws_factory")
require_key(Server, "application_instance")
require_key(Server, "disconnected")
require(HTTPFactory, "buildProtocol", "acceptableProtocols")
require(WebRequest, "process", "finish", "connectionLost")
require(WebSocketProtocol, "application_queue")


def count_queued_events(protocol: Any) -> int:
    """Return how many events of a WebSocket its application has not received yet."""
    count: int = protocol.application_queue.qsize()
    return count


class PromptServer(Server):  # type: ignore[misc]
    """Daphne's server, which forgets a connection as soon as both the connection and its application have ended.

    Daphne does that only once a second, in which a flood can make thousands of requests.
    """

    def create_application(self, protocol: Any, scope: dict[str, Any]) -> Any:
        queue = super().create_application(protocol, scope)
        self.connections[protocol]["application_instance"].add_done_callback(lambda _: self._forget_if_over(protocol))
        return queue

    def protocol_disconnected(self, protocol: Any) -> None:
        if protocol in self.connections:
            super().protocol_disconnected(protocol)
            self._forget_if_over(protocol)

    def _forget_if_over(self, protocol: Any) -> None:
        details = self.connections.get(protocol, {})
        task = details.get("application_instance")
        has_succeeded = task is None or (task.done() and not task.cancelled() and task.exception() is None)
        if "disconnected" in details and has_succeeded:
            del self.connections[protocol]

    def kill_all_applications(self) -> Any:
        """Cancel the running applications. Daphne's own method fails if one has ended before its connection."""
        running = [
            application
            for details in self.connections.values()
            if (application := details.get("application_instance")) is not None and not application.done()
        ]
        for application in running:
            application.cancel()
        ended = defer.Deferred.fromFuture(asyncio.gather(*running, return_exceptions=True))
        ended.addErrback(lambda failure: None)
        return ended
