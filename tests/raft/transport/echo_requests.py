"""The requests that the node of echo_node.py answers."""

from typing import Any, Self

from msgspec.structs import replace

from raftlog.raft.server.node_request import NodeRequest


class GetEchoStatus(NodeRequest[dict[str, Any]], frozen=True, tag="status"):
    pass


class GetRefusals(NodeRequest[dict[str, Any]], frozen=True, tag="refusals"):
    pass


class ReleaseHeld(NodeRequest[int], frozen=True, tag="release"):
    """Apply the proposals that the node has held back. The answer is their number."""


class Fail(NodeRequest[None], frozen=True, tag="fail"):
    pass


class Echo(NodeRequest[list[int | None]], frozen=True, tag="echo"):
    """Its handler is a deferred one."""

    values: list[int | None]


class Stall(NodeRequest[None], frozen=True, tag="stall"):
    """Block the connection's service thread, as a stalled disk does."""

    seconds: float


class EchoTimeout(NodeRequest[float], frozen=True, tag="echo_timeout"):
    timeout: float

    def with_time_left(self, seconds: float) -> Self:
        return replace(self, timeout=seconds)
