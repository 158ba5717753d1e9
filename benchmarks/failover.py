"""How long nobody can write after the leader is gone: killed (SIGKILL), or silent (SIGSTOP, as a host that hangs).

The same is measured for a killed follower that holds a read lease.

A client on a surviving host writes one small entry after the other. The figure is the time from the signal to the first
acknowledgement of a write that began after it. Each round has another leader.
"""

import queue
import tempfile
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

from benchmarks.load import payload_maker, quantile
from benchmarks.nodes import TIMEOUT, started
from benchmarks.output import describe_machine, parser_for, print_table, tell
from raftlog.exceptions import RaftlogError
from raftlog.raft.server.ports import APPLIED, Outcome
from raftlog.testing.processes import NodeProcess, ProcessCluster
from raftlog.utils import clock

WARM_UP: Final = 0.3  # seconds of writes before the leader goes
PAUSE: Final = 0.002  # seconds between two writes: the client is not to compete with the election for the machine


class Prober(threading.Thread):
    """Writes through one node, one command at a time, until stop(). Thread-safe."""

    def __init__(self, node: NodeProcess) -> None:
        super().__init__(name="prober", daemon=True)
        self._client = node.client()
        self._next_payload = payload_maker(100)
        self._ending = threading.Event()
        # (begun, acknowledged) of each write that was.
        self._done: queue.SimpleQueue[tuple[float, float]] = queue.SimpleQueue()

    def run(self) -> None:
        while not self._ending.wait(PAUSE):
            begun = clock.monotonic()
            if self._write():
                self._done.put((begun, clock.monotonic()))

    def _write(self) -> bool:
        answers: queue.SimpleQueue[list[Outcome]] = queue.SimpleQueue()
        try:
            self._client.propose([self._next_payload()], TIMEOUT, answers.put)
        except RaftlogError:
            return False  # nothing was sent; the next iteration retries
        return answers.get()[0].status == APPLIED

    def first_begun_after(self, moment: float) -> float:
        """Return the time at which the first write that began after `moment` was acknowledged.

        Raises queue.Empty after TIMEOUT.
        """
        while True:
            begun, ended = self._done.get(timeout=TIMEOUT)
            if begun >= moment:
                return ended

    def latencies(self) -> list[float]:
        """Remove the writes that have been recorded so far, and return the seconds that each took."""
        found = []
        while not self._done.empty():
            begun, ended = self._done.get()
            found.append(ended - begun)
        return found

    def stop(self) -> None:
        self._ending.set()
        self.join(TIMEOUT)


def settle(cluster: ProcessCluster) -> str:
    """Start any stopped nodes, wait until all follow one leader and have caught up, and return the leader's ID."""
    for node in cluster:
        if not node.is_running:
            node.start()
    cluster.wait_all_applied(TIMEOUT)
    leader = cluster.wait_for_leader(TIMEOUT)
    cluster.wait_for(
        lambda found: all(status and status["leader_id"] == leader for status in found.values()),
        TIMEOUT,
        "all nodes follow the leader",
    )
    return leader


def outages(
    cluster: ProcessCluster, rounds: int, strike: Callable[[NodeProcess], None], heal: Callable[[NodeProcess], None]
) -> tuple[list[float], list[float]]:
    """Make the leader fail once in each round, and measure the outages.

    Return the seconds without writes in each round, and the seconds that each write took before the failures.
    """
    found: list[float] = []
    healthy: list[float] = []
    for number in range(rounds):
        leader = cluster[settle(cluster)]
        survivors = [node for node in cluster if node is not leader]
        prober = Prober(survivors[number % len(survivors)])
        prober.start()
        try:
            clock.sleep(WARM_UP)
            healthy += prober.latencies()
            struck = clock.monotonic()
            strike(leader)
            found.append(prober.first_begun_after(struck) - struck)
        finally:
            heal(leader)
            prober.stop()
    return found, healthy


def outage_of_holder(cluster: ProcessCluster) -> float:
    """Return the seconds without writes after a follower with a read lease is killed."""
    leader = cluster[settle(cluster)]
    holder = next(node for node in cluster if node is not leader)
    holder.client().read(TIMEOUT, lambda index, reason: None, accepts_lease=True)
    cluster.wait_for(lambda found: (found[holder.node_id] or {}).get("has_read_lease"), TIMEOUT, "it has a lease")
    prober = Prober(leader)
    prober.start()
    try:
        clock.sleep(WARM_UP)
        struck = clock.monotonic()
        holder.kill()
        # A write that began while the signal was on its way may still have had the holder's answer, so skip it.
        prober.first_begun_after(struck)
        return prober.first_begun_after(struck) - struck
    finally:
        prober.stop()
        leader.kill()  # or it would withhold the next lease from this follower


def main() -> None:
    parser = parser_for(__doc__)
    parser.add_argument("--rounds", type=int, default=50, help="failures of each kind (default: 50)")
    rounds = parser.parse_args().rounds
    print(describe_machine())
    with tempfile.TemporaryDirectory(prefix="raftlog-failover-") as directory, started(Path(directory)) as cluster:
        timeout = next(iter(cluster)).settings.election_timeout
        tell(f"the leader is killed {rounds} times")
        killed, healthy = outages(cluster, rounds, NodeProcess.kill, lambda leader: None)
        tell(f"the leader is stopped {rounds} times")
        silent, _ = outages(cluster, rounds, NodeProcess.pause, NodeProcess.resume)
        tell(f"a follower with a lease is killed {rounds} times")
        holders = [outage_of_holder(cluster) for _ in range(rounds)]
    found = {"No failure": healthy, "Leader killed": killed, f"Leader silent (election timeout {timeout:g} s)": silent}
    found["Follower with a lease killed"] = holders
    rows = [[name, *(f"{1000 * quantile(times, q):.1f}" for q in (0.5, 0.9, 1))] for name, times in found.items()]
    print_table(["Time to the next write, ms", "Median", "90th percentile", "Maximum"], rows)


if __name__ == "__main__":
    main()
