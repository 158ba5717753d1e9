"""What the default timeouts achieve while every host's disk is slow.

One client on a follower's host writes one small entry after the other. The control is a second cluster with the same
fault and a generous ELECTION_TIMEOUT. Both stay up and take turns, and each turn begins with the fault.
"""

import contextlib
import json
import tempfile
from pathlib import Path
from typing import Final

from benchmarks.load import one_by_one, run_blocking
from benchmarks.nodes import LOG_ONLY_SETTINGS, TIMEOUT
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from benchmarks.turns import ratio_of
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.testing.processes import ProcessCluster
from tests.torture.disk_faults import ENVIRONMENT_VARIABLE

GENEROUS_TIMEOUT: Final = 8.0  # seconds


class Cluster:
    """Three nodes with a writer, and its commits per second in each turn."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack, election_timeout: float) -> None:
        self._faults = directory / "faults.json"
        self._nodes = stack.enter_context(
            ProcessCluster(
                3,
                directory,
                settings_module=LOG_ONLY_SETTINGS,
                options={"ELECTION_TIMEOUT": election_timeout},
                environment={ENVIRONMENT_VARIABLE: str(self._faults)},
            )
        )
        self._nodes.start()
        leader = self._nodes.wait_for_leader(TIMEOUT)
        follower = next(node for node in self._nodes if node.node_id != leader)
        self._write = one_by_one(follower.client(), 100)
        self.first_term = self.term()
        self.rates: list[float] = []

    def term(self) -> int:
        return int((self._nodes[self._nodes.wait_for_leader(TIMEOUT)].status() or {})["current_term"])

    def take_turn(self, sync: float, seconds: float) -> None:
        self._faults.write_text(json.dumps({"sync": {"delay": sync}}))
        latencies = run_blocking([self._write], seconds).latencies
        self._faults.write_text("{}")
        self.rates.append(len(latencies) / sum(latencies))


def measure(sync: float, rounds: int, seconds: float) -> dict[str, str]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-slow-disks-")))
        control = Cluster(directory / "control", stack, GENEROUS_TIMEOUT)
        default = Cluster(directory / "default", stack, RaftSettings().election_timeout)
        for _ in range(rounds):
            default.take_turn(sync, seconds)
            control.take_turn(sync, seconds)
        return {
            "Sync": f"{sync:g} s",
            "Commits a second": f"{sum(default.rates) / rounds:.2f}",
            "Rate against the control": str(ratio_of(default.rates, control.rates)),
            "New terms": str(default.term() - default.first_term),
        }


def main() -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--syncs", type=comma_separated(float), default=[0.8, 1.5], help="seconds (default: 0.8,1.5)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=15, help="of one turn (default: 15)")
    options = parser.parse_args()
    print(describe_machine())
    rows = []
    for sync in options.syncs:
        tell(f"syncs of {sync:g} s")
        rows.append(measure(sync, options.rounds, options.seconds))
    print_table(list(rows[0]), [list(row.values()) for row in rows])


if __name__ == "__main__":
    main()
