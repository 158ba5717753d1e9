"""The workload `sick-host`: one host stays sick while its application keeps trying, and the others must not suffer."""

import json
from pathlib import Path
from typing import Final, NamedTuple

from raftlog.utils import clock
from tests.torture.clients import Launch
from tests.torture.nemesis import Strike
from tests.torture.report import Report
from tests.torture.schedule import SICK_HOST_KINDS
from tests.torture.sick_host_client import LOCK_TIMEOUT, Work
from tests.torture.workload import Workload

PROPOSAL_TIMEOUT: Final = 4.0  # seconds
GRACE: Final = 10.0  # seconds after a fault begins, from which the other hosts must work
BASELINE: Final = 5.0  # seconds without a fault, in which the usual rate is measured
# A call may wait for the write lock, for a read index and for its commit.
LONGEST_CALL: Final = LOCK_TIMEOUT + 2 * (PROPOSAL_TIMEOUT + 1) + 1
MAKE_PROGRESS: Final = ("far_behind", "snapshot")  # their calls may wait for as long as it takes
# Incompressible rows, with which a snapshot takes longer than a fault.
PREPARE: Final = """
import secrets
from tests.torture.torture_site.models import Hit, Pair
Hit.objects.create(pk=1)
Pair.objects.bulk_create([Pair(key=str(number), value=secrets.token_urlsafe(100_000)) for number in range(12)])
"""


class Call(NamedTuple):
    host: str
    is_write: bool
    began_at: float
    ended_at: float
    error: str


class SickHost(Workload):
    """Writers on three hosts, of which one stays sick. The others must fail no write, and keep half their rate."""

    settings = {"PROPOSAL_TIMEOUT": PROPOSAL_TIMEOUT, "SNAPSHOT_BYTES_PER_SECOND": 64 << 10}
    kinds = (
        *(kind.name for kind in SICK_HOST_KINDS),
        *("disk_full", "disk_full_leader", "disk_stall", "disk_stall_leader", "deaf", "mute_leader", "pause"),
    )
    fault_seconds = 20.0

    def count_clients(self) -> int:
        return len(self.cluster)

    def launch(self, name: str, slot: int) -> Launch:
        node = list(self.cluster)[slot]
        return Launch(node, "tests.torture.sick_host_client", Work(node.node_id, str(self.directory)))

    def start(self) -> None:
        self.prepare(PREPARE)
        self.clients.start()
        deadline = clock.monotonic() + 120
        while not self.last_acknowledged() and clock.monotonic() < deadline:
            clock.sleep(0.1)
        self._baseline_at = clock.monotonic()
        clock.sleep(BASELINE)

    def last_acknowledged(self) -> float:
        """Every host must be writing again before the next one falls sick."""
        paths = [self.directory / f"{node.node_id}.written" for node in self.cluster]
        return min(float(path.read_text() or 0) if path.exists() else 0.0 for path in paths)

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        lines = [line for path in self.directory.glob("*.calls") for line in path.read_text().splitlines()]
        report.figures, problems = judge([Call(*json.loads(line)) for line in lines], self._baseline_at, strikes)
        return problems


def judge(calls: list[Call], baseline_at: float, strikes: list[Strike]) -> tuple[dict[str, int], list[str]]:
    """Return the other hosts' rate under each fault in percent, and the violations."""
    figures: dict[str, int] = {}
    problems = []
    for strike in strikes:
        (sick,) = strike.victims
        start, end = strike.started_at + GRACE, strike.ended_at
        others = [call for call in calls if call.host != sick and call.is_write]
        percent = int(100 * _rate(others, start, end) / _rate(others, baseline_at, baseline_at + BASELINE))
        name = f"% of the rate under {strike.kind}"
        figures[name] = min(figures.get(name, percent), percent)
        if percent < 50:
            problems.append(f"{strike}: the other hosts kept only {percent}% of their rate")
        if failed := [call for call in others if call.error and start <= call.began_at <= end]:
            problems.append(f"{strike}: {len(failed)} writes of the other hosts failed, such as {failed[0]}")
        waits = [
            (min(call.ended_at, end) - max(call.began_at, strike.started_at), call)
            for call in calls
            if call.host == sick and strike.kind not in MAKE_PROGRESS
        ]
        if waits and (longest := max(waits))[0] > LONGEST_CALL:
            problems.append(f"{strike}: a call on that host had no result after {longest[0]:.1f} s: {longest[1]}")
    return figures, problems


def _rate(calls: list[Call], start: float, end: float) -> float:
    return sum(start <= call.ended_at < end and not call.error for call in calls) / (end - start)
