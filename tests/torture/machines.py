"""Machines that are set back to an older copy, that run twice, and whose clocks are wrong.

A copy is taken while the node is stopped in the middle of what it did, as a snapshot of a virtual machine is.
"""

import shutil
from pathlib import Path

from raftlog.exceptions import RaftlogError
from raftlog.testing.processes import NodeProcess, ProcessCluster, free_ports
from raftlog.utils import clock
from tests.torture.wrong_clocks import WrongClocks

WHOLE_WITHIN = 60.0  # seconds in which a node with an older disk must have all entries again
MOMENT = 0.3  # seconds in which clients check their last answers


class Machines:
    """The machines of a cluster's nodes. Only the main thread uses them."""

    def __init__(self, cluster: ProcessCluster, directory: Path) -> None:
        self._cluster = cluster
        self._copies = directory / "copies"
        # Node -> the copy of its machine that runs beside it.
        self._clones: dict[str, NodeProcess] = {}
        # Node -> the last entry that it had applied before its disk was set back. await_whole() empties it.
        self._had: dict[str, int] = {}
        self._clocks = WrongClocks(directory, cluster.nodes)
        for node in cluster:
            node.environment |= self._clocks.environment(node.node_id)

    def set_clock(self, node_id: str, seconds: float) -> None:
        self._clocks.set(node_id, seconds)

    def copy(self, node_id: str) -> None:
        node = self._cluster[node_id]
        node.pause()
        try:
            shutil.copytree(node.directory, self._copies / node_id, ignore=shutil.ignore_patterns("*.sock"))
        finally:
            node.resume()

    def put_back(self, node_id: str) -> None:
        """Kill the node, and start it on the older copy of its disk."""
        node = self._cluster[node_id]
        status = node.status()
        self._had[node_id] = status["last_applied"] if status else 0
        node.kill()
        clock.sleep(MOMENT)
        output = node.log_file.read_bytes()
        shutil.rmtree(node.directory)
        (self._copies / node_id).rename(node.directory)
        node.log_file.write_bytes(output)
        node.start()

    def start_clone(self, node_id: str) -> None:
        """Start the copy of the machine beside the original."""
        node, directory = self._cluster[node_id], self._copies / node_id
        options = node.options | {"DATA_DIR": str(directory / "raft"), "BIND": f":{free_ports(1)[0]}"}
        clone = self._clones[node_id] = NodeProcess(options, directory, node.command, node.environment)
        clone.start()

    def end_clone(self, node_id: str) -> None:
        clone = self._clones.pop(node_id)
        clone.kill()
        clone.close()
        shutil.rmtree(clone.directory)

    def await_whole(self) -> str:
        """Wait until nodes that were set back have all entries again. Returns "", or a text about those that do not."""
        had, self._had = self._had, {}

        def is_whole(statuses: dict[str, dict[str, object] | None]) -> bool:
            found = [(statuses[node_id], index) for node_id, index in had.items()]
            return all(
                status and status["last_applied"] >= index and "repairing" not in str(status["problems"])  # type: ignore[operator]
                for status, index in found
            )

        try:
            if had:
                self._cluster.wait_for(is_whole, WHOLE_WITHIN, f"{', '.join(had)} has again what it had")
        except RaftlogError as error:
            return str(error)
        return ""

    def time_problem(self) -> str:
        """A text if log time is far ahead of the true time, else "". A majority's clocks are always right."""
        now = clock.wall_microseconds()
        times = [status["log_time"] for status in self._cluster.statuses().values() if status]
        ahead = (max(times, default=now) - now) / 1e6
        return f"log time is {ahead:.0f} s ahead, and no majority's clocks were" if ahead > 60 else ""

    def close(self) -> None:
        for node_id in list(self._clones):
            self.end_clone(node_id)
