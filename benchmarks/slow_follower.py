"""What a follower that freezes, or whose disk is slow, costs the writers while it wants a read lease.

One client on the leader's host writes one small entry after the other, and every host reads. The control is a second
cluster with the same fault and "LEASES": False. Both stay up, and take turns of four seconds.

A commit counts as having waited if it was under way for most of a freeze or a stall, or for most of a lease.
"""

import contextlib
import json
import random
import tempfile
import threading
from pathlib import Path
from typing import Final

from benchmarks.load import one_by_one, run_blocking
from benchmarks.nodes import LOG_ONLY_SETTINGS, TIMEOUT
from benchmarks.output import comma_separated, describe_machine, parser_for, print_table, tell
from raftlog.testing.processes import ProcessCluster
from raftlog.utils import clock
from tests.torture.disk_faults import ENVIRONMENT_VARIABLE

TURN: Final = 4.0  # seconds, with one freeze or stall in each
FREEZE: Final = 0.7
DISK_STALL: Final = 0.2
SLOW_SYNC: Final = 0.018
# Fault -> the seconds from which a commit counts as having waited for it.
FAULTS: Final = {"none": 0.15, "freeze": 0.3, "disk-stall": 0.75 * DISK_STALL, "slow-disk": SLOW_SYNC}


class Cluster:
    """Three nodes with a writer on the leader, and the latencies of all its commits so far."""

    def __init__(self, directory: Path, stack: contextlib.ExitStack, *, leases: bool) -> None:
        # A frozen follower must not cause an election.
        options = {"LEASES": leases, "ELECTION_TIMEOUT": 2.0}
        self._nodes = stack.enter_context(
            ProcessCluster(3, directory, settings_module=LOG_ONLY_SETTINGS, options=options)
        )
        for node in self._nodes:
            node.environment[ENVIRONMENT_VARIABLE] = str(directory / f"{node.node_id}.faults.json")
        self._nodes.start()
        self._leader = self._nodes[self._nodes.wait_for_leader(TIMEOUT)]
        self._follower = next(node for node in self._nodes if node is not self._leader)
        self._write = one_by_one(self._leader.client(), 100)
        self.latencies: list[float] = []

    def take_turn(self, fault: str) -> None:
        for node in self._nodes:  # a host asks for a lease for ten seconds after its last read
            node.client().read(TIMEOUT, lambda index, reason: None, accepts_lease=True)
        if fault == "slow-disk":
            self._set_disk({"delay": SLOW_SYNC})
        striker = threading.Timer(random.uniform(0.5, TURN - 1.5), self._strike, [fault])
        striker.start()
        self.latencies += run_blocking([self._write], TURN).latencies
        striker.join()

    def _strike(self, fault: str) -> None:
        if fault == "freeze":
            self._follower.pause()
            clock.sleep(FREEZE)
            self._follower.resume()
        elif fault == "disk-stall":
            self._set_disk({"stall": True})
            clock.sleep(DISK_STALL)
            self._set_disk({})

    def _set_disk(self, sync_fault: dict[str, float]) -> None:
        Path(self._follower.environment[ENVIRONMENT_VARIABLE]).write_text(json.dumps({"sync": sync_fault}))

    def leases(self) -> tuple[str, str]:
        """Return the state of the faulty follower's lease, and that of the healthy one's."""
        members = (self._leader.status() or {})["members"]
        [healthy] = members.keys() - {self._leader.node_id, self._follower.node_id}
        return members[self._follower.node_id]["lease"], members[healthy]["lease"]


def measure(fault: str, seconds: float) -> dict[str, str]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-slow-follower-")))
        leased = Cluster(directory / "leases", stack, leases=True)
        control = Cluster(directory / "control", stack, leases=False)
        for _ in range(max(1, round(seconds / (2 * TURN)))):
            leased.take_turn(fault)
            control.take_turn(fault)
        faulty, healthy = leased.leases()
    waited = [sum(latency >= FAULTS[fault] for latency in each.latencies) for each in (leased, control)]
    return {
        "Fault": fault,
        "Commits": f"{len(leased.latencies):,}",
        "Rate against no leases": f"{len(leased.latencies) / len(control.latencies):.2f}",
        "Waited": str(waited[0]),
        "Waited without leases": str(waited[1]),
        "Its lease": faulty,
        "The other follower's": healthy,
    }


def main() -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--faults", type=comma_separated(str), default=list(FAULTS), help=",".join(FAULTS))
    parser.add_argument("--seconds", type=float, default=300, help="for each fault (default: 300)")
    options = parser.parse_args()
    if unknown := set(options.faults) - FAULTS.keys():
        parser.error(f"--faults: {', '.join(sorted(unknown))} is not one of {', '.join(FAULTS)}")
    print(describe_machine())
    rows = []
    for fault in options.faults:
        tell(f"{fault}, for {options.seconds:g} s")
        rows.append(measure(fault, options.seconds))
    print_table(list(rows[0]), [list(row.values()) for row in rows])


if __name__ == "__main__":
    main()
