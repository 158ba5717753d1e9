"""The messages between a client and a node.

Proposals and their hooks have their own message types, because they are frequent and thousands may be pending.
Everything else is a NodeRequest inside a Request, so that a node can refuse one that it does not know.
"""

from typing import Any, Final

import msgspec

from raftlog.raft.server.node_request import NodeRequest
from raftlog.raft.server.ports import Outcome
from raftlog.raft.transport.frames import Codec


class Propose(msgspec.Struct, array_like=True, frozen=True, tag="p"):
    """Propose `payloads`. Answered by Outcomes until each payload has one. `timeout` is in seconds."""

    request_id: int
    timeout: float
    payloads: list[bytes]
    is_resent: bool = False  # whether they were sent over an earlier connection


class Request(msgspec.Struct, array_like=True, frozen=True, tag="r"):
    """The name and the fields of a NodeRequest. The node responds with one RequestAnswer."""

    request_id: int
    name: str
    arguments: dict[str, Any]

    @classmethod
    def of(cls, request_id: int, request: NodeRequest[Any]) -> Request:
        return cls(request_id, request.wire_name(), msgspec.structs.asdict(request))


class Outcomes(msgspec.Struct, array_like=True, frozen=True, tag="o"):
    """The outcomes of some of the payloads of a Propose."""

    request_id: int
    outcomes: list[Outcome]


class RequestAnswer(msgspec.Struct, array_like=True, frozen=True, tag="a"):
    """A node's answer to a Request.

    `result` is msgpack. If the request failed, `error` is the exception's class name and `text` its message.
    """

    request_id: int
    result: bytes
    error: str = ""
    text: str = ""


class WatchHooks(msgspec.Struct, array_like=True, frozen=True, tag="w"):
    """Ask for a HooksEnded once the hooks of the call `key` have ended. There may be no answer."""

    request_id: int
    key: bytes


class HooksEnded(msgspec.Struct, array_like=True, frozen=True, tag="h"):
    """The hooks of the call `key` have ended. A worker tells its node, and a node answers a WatchHooks."""

    request_id: int
    key: bytes


# One union for both directions. The receiver checks that the sender may send such a message.
ClientMessage = Propose | Request | Outcomes | RequestAnswer | WatchHooks | HooksEnded

CLIENT_CODEC: Final[Codec[ClientMessage]] = Codec(ClientMessage)
MAX_WAITING_PROPOSALS: Final = 65_536  # a node or client with this many pending proposals raises Overloaded
