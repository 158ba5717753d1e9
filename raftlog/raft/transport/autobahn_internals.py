"""Everything that raftlog does with the buffers of autobahn's WebSocket protocol.

autobahn may change these in any release. Like daphne.py, import this module only in a process that serves.
"""

from typing import Any

from autobahn.websocket.protocol import WebSocketProtocol

from raftlog.utils.upstream import require

require(WebSocketProtocol, "data", "inside_message", "message_data", "frame_data")


def is_inside_message(protocol: Any) -> bool:
    """Return whether the protocol holds a part of a frame or of a message."""
    return bool(protocol.data or getattr(protocol, "inside_message", False))  # the handshake sets that attribute


def discard_input(protocol: Any) -> None:
    protocol.data, protocol.message_data, protocol.frame_data = b"", [], []
