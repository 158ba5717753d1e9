"""The demo's scenario: start, write, kill, elect, restart, catch up, compare."""

import math
import secrets
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any

from demo_site.demo.compare import Comparison, compare
from demo_site.demo.ledger import Ledger
from demo_site.demo.startup import start_cluster
from demo_site.demo.story import Story
from demo_site.demo.writers import Writers, open_accounts
from raftlog.testing.processes import POLL_INTERVAL, ProcessCluster, ProcessTimeout, leader_of
from raftlog.utils import clock

KILL_AT = 0.35  # the share of writes after which the nodes are killed
RESTART_AT = 0.65  # … and started again
ACCOUNTS = 20
PAYMENTS = 0.1  # the share of payments, which are transactions of the ORM; the other writes are commands
START_TIMEOUT = 60.0  # seconds for an election, or for the nodes to catch up
WRITE_TIMEOUT = 120.0  # seconds without any progress


@dataclass
class Result:
    """The demo's result. The fields are the keys of --json."""

    ok: bool = False
    nodes: int = 0
    killed: int = 0
    acknowledged: int = 0
    transactions: int = 0  # of the acknowledged: payments by plain ORM code; the others are commands
    looked_up: int = 0  # writes whose outcome was unknown at first
    lost: int = 0
    doubled: int = 0
    databases_equal: bool = False
    failover_ms: float | None = None  # from the kill until another node says that it leads
    write_gap_ms: float | None = None  # longest time without an acknowledged write around the kill
    catch_up_ms: float | None = None  # from the restart until everything committed before it is applied
    unknown: int = 0  # neither acknowledged nor refused
    problems: list[str] = field(default_factory=list)

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


class Scenario:
    """Runs in one thread alongside the writers. `cluster` must not be started."""

    def __init__(self, cluster: ProcessCluster, story: Story, *, commands: int, kill: int) -> None:
        self.cluster = cluster
        self.story = story
        self.kill_count = kill
        self.ledger = Ledger(commands, math.ceil(commands * PAYMENTS))
        self.down: set[str] = set()
        self.result = Result(nodes=len(cluster), killed=kill)

    def run(self) -> Result:
        start_cluster(self.cluster, self.story)
        with self.story.step(f"opening {ACCOUNTS} accounts"):
            accounts = open_accounts(self.cluster.running[0], ACCOUNTS)
        self.ledger.set_accounts(accounts)
        with Writers(self.cluster, self.ledger.next_write, self.ledger.note) as writers:
            self.story.say(
                f"{len(writers)} processes, one on each host, move money by commands and by ORM transactions"
            )
            if self.kill_count:
                self._wait_for_writes(KILL_AT)
                killed_at = self._kill()
                self._wait_for_writes(RESTART_AT)
                now = clock.monotonic()
                self.result.write_gap_ms = _ms(self.ledger.longest_gap(killed_at, now))
                self.story.say(f"writes paused for {self.result.write_gap_ms} ms", "bold")
                self._restart()
            self._wait_for_writes(1.0)
            self.result.transactions = self.ledger.paid_count
        self._compare()
        return self.result

    # The steps

    def _kill(self) -> float:
        """Kill the leader and any extra followers, and wait for a new leader. Return the time of the kill."""
        leader = self.cluster.wait_for_leader(START_TIMEOUT)
        term = self._term(leader)
        followers = [node.node_id for node in self.cluster if node.node_id != leader]
        others = secrets.SystemRandom().sample(followers, self.kill_count - 1)
        names = ", ".join([f"{leader} (the leader)", *sorted(others)])
        self.down = {leader, *others}
        killed_at = clock.monotonic()
        self.cluster.kill(self.down)
        self.story.say(
            f"kill -9 {names}, with {self.ledger.acknowledged_count} writes acknowledged and more in flight",
            "bold red",
        )

        def elected(statuses: dict[str, Any]) -> bool:
            name = leader_of(statuses, self.down)
            return name is not None and statuses[name]["current_term"] > term

        self._wait_until(elected, START_TIMEOUT, "another leader")
        self.result.failover_ms = _ms(clock.monotonic() - killed_at)
        new_leader = self.cluster.wait_for_leader(START_TIMEOUT, other_than=sorted(self.down))
        self.story.say(
            f"{new_leader} was elected, in term {self._term(new_leader)}, {self.result.failover_ms} ms after the kill",
            "bold green",
        )
        return killed_at

    def _restart(self) -> None:
        restarted, self.down = self.down, set()
        leader = self.cluster[self.cluster.wait_for_leader(START_TIMEOUT)]
        status = leader.status()
        committed = int(status["commit_index"]) if status else 0
        started_at = clock.monotonic()
        for node_id in sorted(restarted):
            self.cluster[node_id].start()
        names = ", ".join(sorted(restarted))
        self.story.say(f"restarting {names}; {committed} entries are committed")

        def caught_up(statuses: dict[str, Any]) -> bool:
            found = [statuses[node_id] for node_id in restarted]
            return all(status is not None and status["last_applied"] >= committed for status in found)

        self._wait_until(caught_up, START_TIMEOUT, f"{names} catching up")
        self.result.catch_up_ms = _ms(clock.monotonic() - started_at)
        self.story.say(f"{names} caught up, {self.result.catch_up_ms} ms after restarting", "bold green")

    def _compare(self) -> None:
        index = self.cluster.wait_all_applied(START_TIMEOUT)
        self.story.say(f"all nodes have applied index {index}; comparing {len(self.cluster)} databases")
        databases = {node.node_id: node.database for node in self.cluster}
        found: Comparison = compare(databases, self.ledger.acknowledged, self.ledger.refused)
        result = self.result
        result.acknowledged = self.ledger.acknowledged_count
        result.looked_up, result.unknown = len(self.ledger.looked_up), len(self.ledger.unknown)
        result.lost, result.doubled = len(found.lost), len(found.doubled)
        result.databases_equal = found.databases_equal
        result.problems = list(found.problems())
        if result.unknown:
            result.problems += [f"{result.unknown} writes got no answer", *self.ledger.errors]
        if not result.acknowledged - result.transactions or not result.transactions:
            result.problems.append("no command, or no transaction, was acknowledged")
        result.ok = found.ok and not result.problems

    # Waiting

    def _wait_for_writes(self, share: float) -> None:
        """Wait until that share of all writes has been answered. Raises ProcessTimeout if progress stops."""
        moved_at, last = clock.monotonic(), -1
        while (answered := self.ledger.answered_count) < share * self.ledger.total:
            if answered != last:
                moved_at, last = clock.monotonic(), answered
            statuses = self._poll()
            if clock.monotonic() - moved_at > WRITE_TIMEOUT:
                raise ProcessTimeout(f"no write was answered for {WRITE_TIMEOUT} s\n{self.cluster.describe(statuses)}")
            clock.sleep(0.1)

    def _wait_until(self, reached: Callable[[dict[str, Any]], bool], timeout: float, what: str) -> None:
        deadline = clock.monotonic() + timeout
        while not reached(statuses := self._poll()):
            if clock.monotonic() > deadline:
                raise ProcessTimeout(f"{what}: not within {timeout} s\n{self.cluster.describe(statuses)}")
            clock.sleep(POLL_INTERVAL)

    def _poll(self) -> dict[str, Any]:
        self.cluster.refuse_dead()
        statuses = self.cluster.statuses()
        self.story.show(statuses, self.down, self.ledger.acknowledged_count)
        return statuses

    def _term(self, node_id: str) -> int:
        status = self.cluster[node_id].status()
        return int(status["current_term"]) if status else 0


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 1)
