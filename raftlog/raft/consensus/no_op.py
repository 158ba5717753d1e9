"""The no-op entry (§8), which says for display when it was appended, and by which leader.

A no-op or a configuration repeats the log time of the entry before it, so that an election never moves log time.
"""

import msgspec

from raftlog.raft.consensus import clocks, cluster_time
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD
from raftlog.raft.consensus.server_state import ServerState


class Stamp(msgspec.Struct, array_like=True, frozen=True):
    time: int = 0  # microseconds since the epoch, or 0 for an entry of 0.2.0
    leader_id: str = ""


def display_time(state: ServerState, now: float) -> int:
    """Return the leader's present time, or 0 if its clock is not set."""
    is_formed = bool(state.configuration.cluster_id)
    return (
        cluster_time.of_leader(state, now)
        if is_formed and state.wall_offset
        else clocks.time_at(state.wall_offset, now)
    )


def append_no_op(state: ServerState, now: float) -> int:
    """Append a no-op to the leader's log, and return its index."""
    time = display_time(state, now)
    stamp = msgspec.msgpack.encode(Stamp(time, state.node_id)) if time else b""
    return state.append_own([NO_OP_PAYLOAD + stamp])


def stamp_of(payload: bytes) -> Stamp:
    """Decode the time and the leader's name from a no-op's payload. Raises msgspec.DecodeError."""
    return msgspec.msgpack.decode(payload[1:], type=Stamp) if payload[1:] else Stamp()
