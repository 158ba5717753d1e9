"""The workload `exactly-once`: every job is done once, although its callers are killed, cut off, and ask again.

A job is a command or a transaction that counts and adds a row. Two processes on different hosts ask for each job, under
one idempotency key. Each asks until it has an answer. Meanwhile processes are killed and replaced, connections are cut,
and the leader is killed every few seconds.

At the end each job has one row, the counters fit, both callers have the same answer, and all nodes are equal.
"""

import json
import math
import random
import sqlite3
from collections import Counter
from pathlib import Path
from typing import Any, Final

from raftlog import conf
from raftlog.testing.processes import NodeProcess, ProcessCluster
from raftlog.utils import clock
from tests.torture.clients import Launch
from tests.torture.cutting import CuttingProxy
from tests.torture.exactly_once_client import OnceWork, answered, read_journal
from tests.torture.nemesis import Strike
from tests.torture.options import Options
from tests.torture.report import Report
from tests.torture.workload import Workload

COPIES: Final = 2  # processes that ask for the same job
THINK: Final = 0.2  # seconds between two jobs of a thread, on average
JOBS_PER_MINUTE: Final = 200  # of each kind
CUT_EVERY: Final = 1.0  # seconds, on average
TABLES: Final = ("torture_done", "torture_counter")


class ExactlyOnce(Workload):
    """Commands and transactions with idempotency keys, each asked for by two clients. Each must be done once."""

    settings = {"PROPOSAL_TIMEOUT": 3.0}
    kinds = ("kill_leader", "kill_client")
    mutations = ("no-key",)

    def __init__(self, cluster: ProcessCluster, options: Options) -> None:
        super().__init__(cluster, options)
        self._rng = random.Random(f"exactly-once/{options.seed}")
        self._jobs = [f"{kind}{n}" for kind in "ct" for n in range(math.ceil(JOBS_PER_MINUTE * options.minutes))]
        self._shares: list[list[str]] = [[] for _ in range(options.clients)]  # by slot
        for job in self._jobs:
            for share in self._rng.sample(self._shares, min(COPIES, options.clients)):
                share.append(job)
        self._journals = [self.directory / f"{slot}.journal" for slot in range(options.clients)]
        self._proxies: dict[str, CuttingProxy] = {}  # by node: its clients reach its socket only through this
        self._next_cut, self._cuts = 0.0, 0

    def _options_of_clients(self, node: NodeProcess) -> dict[str, Any]:
        return {**node.options, "DATA_DIR": str(self.directory / node.node_id)}

    def before_start(self) -> None:
        for node in self.cluster:
            (self.directory / node.node_id).mkdir()
            socket_path = conf.load_settings(self._options_of_clients(node)).socket_path
            self._proxies[node.node_id] = CuttingProxy(socket_path, node.settings.socket_path)

    def launch(self, name: str, slot: int) -> Launch:
        node, seed = list(self.cluster)[slot % len(self.cluster)], self._rng.randrange(2**31)
        work = OnceWork(self._shares[slot], str(self._journals[slot]), seed, not self.options.mutation, think=THINK)
        options = self._options_of_clients(node)
        environment = {"RAFTLOG_OPTIONS": json.dumps(options), "RAFTLOG_DATA_DIR": options["DATA_DIR"]}
        return Launch(node, "tests.torture.exactly_once_client", work, environment)

    def poll(self) -> None:
        """From time to time, cut the connections of one node's clients."""
        if clock.monotonic() >= self._next_cut:
            proxies = self._rng.sample(list(self._proxies.values()), len(self._proxies))
            self._cuts += next(filter(None, (proxy.cut() for proxy in proxies)), 0)
            self._next_cut = clock.monotonic() + CUT_EVERY * self._rng.uniform(0.2, 1.8)

    def _missing(self) -> int:
        return sum(map(len, self._shares)) - sum(len(answered(journal)) for journal in self._journals)

    def progress(self) -> str:
        return f"{self._missing():,} answers missing"

    def is_finished(self) -> bool:
        return not self._missing()

    def last_acknowledged(self) -> float:
        return clock.monotonic() if self.is_finished() else super().last_acknowledged()

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        told: dict[str, set[str]] = {}  # job -> the numbers in its callers' answers
        for journal in self._journals:
            for job, number in answered(journal).items():
                told.setdefault(job, set()).add(number)
        lines = [line for journal in self._journals for line in read_journal(journal)]
        report.figures = {
            "jobs": len(self._jobs),
            "attempts": sum(kind == "?" for kind, *_ in lines),
            "answers": sum(kind == "=" for kind, *_ in lines),
            **Counter(f"attempts that raised {rest[0]}" for kind, _, *rest in lines if kind == "!"),
            "connections cut": self._cuts,
        }
        return judge(self._jobs, {node.node_id: read(node) for node in self.cluster}, told)

    def close(self) -> None:
        super().close()
        for proxy in self._proxies.values():
            proxy.close()


def read(node: NodeProcess) -> dict[str, list[Any]]:
    connection = sqlite3.connect(f"file:{node.database}?mode=ro", uri=True)
    try:
        return {table: sorted(connection.execute(f"SELECT * FROM {table}").fetchall()) for table in TABLES}
    finally:
        connection.close()


def judge(jobs: list[str], contents: dict[str, dict[str, list[Any]]], told: dict[str, set[str]]) -> list[str]:
    """A text for each broken promise."""
    problems = []
    for node_id, tables in contents.items():
        done = Counter(job for _, job, _ in tables["torture_done"])
        several = sorted(job for job, count in done.items() if count > 1)
        missing = sorted(set(jobs) - set(done))
        if several:
            problems.append(f"{node_id}: {len(several)} jobs were done more than once: {', '.join(several[:8])} …")
        if missing:
            problems.append(f"{node_id}: {len(missing)} jobs were not done: {', '.join(missing[:8])} …")
        for name, kind in (("commands", "c"), ("transactions", "t")):
            counted = dict(tables["torture_counter"]).get(name, 0)
            rows = sum(count for job, count in done.items() if job.startswith(kind))
            if counted != rows:
                problems.append(f"{node_id}: the counter of {name} says {counted}, there are {rows} rows")
        numbers = {job: str(number) for _, job, number in tables["torture_done"]}
        wrong = sorted(job for job, heard in told.items() if heard != {numbers.get(job)})
        if wrong:
            problems.append(
                f"{node_id}: of {len(wrong)} jobs callers were told other numbers: {', '.join(wrong[:8])} …"
            )
    unanswered = sorted(set(jobs) - set(told))
    if unanswered:
        problems.append(f"{len(unanswered)} jobs have no answer: {', '.join(unanswered[:8])} …")
    return problems
