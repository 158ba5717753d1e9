"""Fills a running system, measures each workload on it, and checks the resulting rows."""

import json
import math
import select
import subprocess
import sys
import time
from argparse import Namespace
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from benchmarks.processes import ProcessFailed, family_cpu_seconds
from benchmarks.whole_site.systems import HOSTS, System
from benchmarks.whole_site.worker import Request
from benchmarks.whole_site.workloads import USERS_EACH

ANSWER_TIMEOUT: Final = 400.0  # seconds

Row = dict[str, Any]  # the figures of one measurement, as in report.COLUMNS


class Sample(NamedTuple):
    """The counters at one moment."""

    at: float
    messages: int
    lateness: float
    cpu: dict[str, float]  # by process


class Site:
    """The application processes of one system. Process number n runs on host n modulo 3."""

    def __init__(self, system: System, options: Namespace) -> None:
        self._system, self._options = system, options
        self._workers: list[subprocess.Popen[str]] = []
        self.acknowledged: Counter[str] = Counter()  # writes, by view

    def start(self) -> None:
        """Start the processes, fill the tables, and let each process open its connection and fill its caches."""
        count = len(HOSTS) * max(self._options.clients)
        for number in range(count):
            host, pipes = HOSTS[number % 3], {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            command = [sys.executable, "-m", "benchmarks.whole_site.worker", number]
            environment = self._system.environment(host)
            self._workers.append(
                self._system.processes.start(f"app-{host}-{number}", command, env=environment, **pipes)
            )
        self._call(1, "fill", count * USERS_EACH, max(self._options.warehouses, count))
        self._answers(1)
        self._system.processes.wait_until(lambda: not self.wrong_totals(), "all hosts have the rows")
        self._system.analyze()
        for workload in ("shop", "home"):
            self._run(count, workload, until=0, least=4)
            self._results(count)
        time.sleep(1)  # raftlog remembers a conflict for this long

    def _call(self, count: int, *call: Any) -> None:
        for worker in self._workers[:count]:
            print(json.dumps(call), file=worker.stdin, flush=True)

    def _answers(self, count: int) -> list[Any]:
        answers = []
        for worker in self._workers[:count]:
            assert worker.stdout is not None
            if not select.select([worker.stdout], [], [], ANSWER_TIMEOUT)[0]:
                raise ProcessFailed(f"an application process has not answered within {ANSWER_TIMEOUT:g} s")
            if not (line := worker.stdout.readline()):
                worker.wait()
                self._system.processes.check()
            answers.append(json.loads(line))
        return answers

    def _run(self, count: int, workload: str, until: float, least: int) -> None:
        options = self._options
        self._call(count, "run", until, least, options.reconnect, workload, options.warehouses, options.wait)

    def _results(self, count: int) -> tuple[list[tuple[str, Request]], Counter[str]]:
        """Return each request with its host, and the exceptions that their attempts raised."""
        requests, reasons = [], Counter[str]()
        for number, (made, raised) in enumerate(self._answers(count)):
            requests += [(HOSTS[number % 3], Request(*request)) for request in made]
            reasons.update(raised)
        self.acknowledged.update(request.wrote for _, request in requests if request.is_ok and request.wrote)
        return requests, reasons

    def _sample(self, at: float) -> Sample:
        time.sleep(max(at - time.monotonic(), 0))
        cpu = Counter[str]()
        now, traffic = time.monotonic(), self._system.network.traffic()
        for name, process in self._system.processes.running.items():
            cpu[" ".join(name.split("-")[:2])] += family_cpu_seconds(process.pid)
        return Sample(now, *traffic, cpu)

    def measure(self, workload: str, clients: int) -> Row:
        """Run the workload with `clients` processes on each host."""
        begin = time.monotonic() + self._options.warm
        end = begin + self._options.seconds
        self._run(len(HOSTS) * clients, workload, until=end + 0.05, least=1)
        before, after = self._sample(begin), self._sample(end)
        requests, reasons = self._results(len(HOSTS) * clients)
        return figures(requests, before, after) | {"reasons": dict(reasons.most_common(4))}

    def wrong_totals(self) -> list[str]:
        """Compare the rows on each host with the writes that were acknowledged."""
        self._call(len(HOSTS), "totals")
        return [
            f"{view} on {host} has the totals {numbers}, but {self.acknowledged[view]} were acknowledged"
            for host, totals in zip(HOSTS, self._answers(len(HOSTS)), strict=True)
            for view, numbers in totals.items()
            if set(numbers) != {self.acknowledged[view]}
        ]


def figures(requests: Sequence[tuple[str, Request]], before: Sample, after: Sample) -> Row:
    """Compute the figures of one measurement from its requests and the counters before and after it.

    Latencies include the requests that ended after the measurement, because those may have been starved.
    """
    seen = [(host, request) for host, request in requests if request.ended >= before.at]
    count = sum(request.is_ok and request.ended < after.at for _, request in seen)
    writes = max(sum(bool(request.wrote) for _, request in seen), 1)
    seconds, messages = after.at - before.at, after.messages - before.messages
    used = {name: after.cpu[name] - before.cpu[name] for name in after.cpu}
    ms_each = {name: 1000 * cpu / max(count, 1) for name, cpu in used.items()}
    by_host = [sum(ms for name, ms in ms_each.items() if name.endswith(f" {host}")) for host in HOSTS]

    def latency(share: float, hosts: str = HOSTS) -> float:
        times = sorted(request.ended - request.began for host, request in seen if host in hosts)
        return 1000 * times[int(share * len(times))] if times else math.nan

    return {
        "rate": count / seconds,
        "p50": latency(0.5),
        "p99": latency(0.99),
        "p50_a": latency(0.5, "a"),
        "p50_bc": latency(0.5, "bc"),
        "again": sum(request.retries for _, request in seen) / writes,
        "lock": sum(request.locks for _, request in seen) / writes,
        "errors": sum(not request.is_ok for _, request in requests),
        "cpu_top": max(by_host),
        "cpu_all": sum(by_host),
        "cpu_nodes": sum(ms for name, ms in ms_each.items() if name.startswith("node ")),
        "msgs": messages / max(count, 1),
        "busy": sum(used.values()) / seconds,
        "late_ms": (after.lateness - before.lateness) / max(messages, 1),
        "cpu": {name: round(ms, 3) for name, ms in ms_each.items()},
    }
