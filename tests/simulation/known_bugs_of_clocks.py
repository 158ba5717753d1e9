"""Known bugs of the time that the log goes by (tests.simulation.mutations)."""

from raftlog.raft.consensus import clocks
from raftlog.raft.consensus.server_state import ServerState
from tests.simulation.mutation import Patch, mutation


@mutation("leader-clock-alone", "the time of the log follows the leader's own clock")
def _leader_clock_alone() -> list[Patch]:
    def majority_time(state: ServerState, now: float) -> int:
        return clocks.time_at(state.wall_offset, now)

    return [(clocks, "majority_time", majority_time)]
