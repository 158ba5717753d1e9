"""The command worker of a node with a key-value machine, which takes its calls from the real queue.

Like the real worker, it proposes one entry for a batch, and takes the next batch once that entry has an outcome. Unlike
the real one, it leaves running the calls to the machine. The SQL workload has the real worker (sql/command_worker.py).
"""

from typing import Final

from raftlog.raft.server.commands.calls import Report
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.ports import Outcome
from tests.simulation.kv_machine import group_payload
lazy from tests.simulation.simulated_node import SimulatedNode

DURATIONS: Final = (*19 * [0.002], 0.2)  # the most virtual seconds that a batch takes. One is drawn for each batch
COMMIT_TIMEOUT: Final = 1.0  # seconds


class KeyValueWorker:
    """It outlives the node's process, so it may propose the calls of a leader that has been deposed or restarted."""

    def __init__(self, node: SimulatedNode) -> None:
        self._node = node
        self._awaited_by: ConsensusState | None = None  # the process of the node whose batch is running

    def dispatch(self) -> None:
        node, state = self._node, self._node.state
        if self._awaited_by is state:
            return
        with state.monitor:
            batch = state.take_calls(node.local_now())
        if batch is None:
            return
        self._awaited_by = state
        node.simulation.count("batches of calls")
        payload = group_payload(node.rng.getrandbits(63), [call.payload for call in batch.calls])
        seconds = node.rng.random() * node.rng.choice(DURATIONS)
        report = Report(durations={call.key: seconds / len(batch.calls) for call in batch.calls})
        node.simulation.after(seconds, lambda: self._commit(state, payload, report))

    def _commit(self, state: ConsensusState, payload: bytes, report: Report) -> None:
        def ended(outcomes: list[Outcome]) -> None:
            if self._awaited_by is state:
                self._awaited_by = None
                state.proposals.calls.update(report, self._node.local_now())
                state.command_work.notify()

        if self._node.is_up:
            self._node.propose(payload, COMMIT_TIMEOUT, ended)
