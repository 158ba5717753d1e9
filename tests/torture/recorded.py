"""The workloads `commands` and `orm`, whose clients record every call (records.py)."""

from pathlib import Path
from typing import ClassVar

from raftlog.testing.processes import NodeProcess, ProcessCluster
from raftlog.utils import clock
from tests.torture import orm_verify, silent_connections, verify
from tests.torture.asking import NodeAddress, Work
from tests.torture.clients import Launch
from tests.torture.nemesis import Strike
from tests.torture.options import Options
from tests.torture.orm_client import OrmWork
from tests.torture.records import Records
from tests.torture.report import Report, unavailability
from tests.torture.schedule import ALL_HOST_FAULTS, COMMON, CONNECTION_FAULTS, SILENCE_FAULTS
from tests.torture.workload import Workload

SHOWN = 10  # broken promises that the clients have noticed


class Recorded(Workload):
    kinds = COMMON

    def __init__(self, cluster: ProcessCluster, options: Options) -> None:
        super().__init__(cluster, options)
        self.records = Records(self.directory)

    def next_node(self) -> NodeProcess:
        """Replacements move on to the next host, so that every host gets clients."""
        return list(self.cluster)[(self.clients.started - 1) % len(self.cluster)]

    def poll(self) -> None:
        self.records.poll()

    def progress(self) -> str:
        records = self.records
        return (
            f"{len(records.acknowledged):,} commands, {records.reads:,} reads, {records.unanswered} open or unknown, "
            f"{len(records.broken)} broken promises"
        )

    def last_acknowledged(self) -> float:
        return self.records.last_acknowledged()

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        records = self.records
        records.poll()
        report.without_effect, report.unknown, report.reads = records.ends["nothing"], records.unanswered, records.reads
        report.calls, report.refused = len(records.calls), records.ends["refused"]
        report.retried = sum(1 for call in records.calls if call.ended is not None and call.ended.attempts > 1)
        report.windows = unavailability(records.acknowledged, report.started_at, report.ended_at, strikes)
        seen = records.broken[:SHOWN]
        if len(records.broken) > SHOWN:
            seen.append(f"clients saw {len(records.broken) - SHOWN} more like these")
        return seen


class Commands(Recorded):
    """Commands from clients that use any node. The history must be linearizable."""

    def launch(self, name: str, slot: int) -> Launch:
        node = self.next_node()
        work = Work(
            client=name,
            seed=self.options.seed,
            cluster=node.settings.cluster,
            secret_keys=[key.decode() for key in node.settings.secret_keys],
            nodes={n.node_id: NodeAddress(str(n.settings.socket_path), str(n.database)) for n in self.cluster},
            attached=node.node_id,
            record=str(self.directory / f"{name}.jsonl"),
            threads=self.options.threads,
            public=self.clients.started % 2 == 0,
        )
        return Launch(node, "tests.torture.client", work)

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        seen = super().judge(report, databases, strikes)
        first = next(iter(databases.values()))
        ledger = verify.check_ledger(self.records.calls, first)
        histories = verify.check_histories(self.records.calls, first, clock.monotonic())
        if histories.counterexample is not None:
            page = self.cluster.directory / "counterexample.html"
            page.write_text(histories.counterexample.html())
            report.counterexample_html = str(page)
        take_ledger(report, ledger)
        report.linearizable = not histories.problems()
        report.history_operations, report.history_keys = histories.operations, histories.keys
        report.configurations = histories.configurations
        return [*seen, *ledger.problems(), *histories.problems()]


class Orm(Recorded):
    """Plain ORM code in applications beside the nodes. The hosts must behave as one database."""

    settings = {"PROPOSAL_TIMEOUT": 3.0}
    mutations: ClassVar[tuple[str, ...]] = ("skip-certification-of-reads", "skip-certification")
    client_module = "tests.torture.orm_client"
    optional_kinds = (*ALL_HOST_FAULTS, *CONNECTION_FAULTS)

    def launch(self, name: str, slot: int) -> Launch:
        node, record = self.next_node(), str(self.directory / f"{name}.jsonl")
        work = OrmWork(name, self.options.seed, node.node_id, record, threads=self.options.threads)
        work.only_skew = bool(self.options.mutation)
        return Launch(node, self.client_module, work)

    def start(self) -> None:
        self.prepare("from tests.torture.orm_actions import fill; fill()")
        self.clients.take_write_lock = True
        self.clients.start()

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        seen = super().judge(report, databases, strikes)
        judgement = orm_verify.judge(self.records.calls, next(iter(databases.values())), clock.monotonic(), strikes)
        differences = self.compare_fingerprints(databases)
        take_ledger(report, judgement.ledger)
        report.databases_equal = report.databases_equal and not differences
        report.serializable = not judgement.serializable.anomalies
        report.history_operations, report.history_keys = judgement.serializable.transactions, 0
        report.dependencies = judgement.serializable.edges
        report.conflicts, report.longest_call = judgement.conflicts, round(judgement.longest, 3)
        report.checked = judgement.checked
        report.without_effect -= judgement.conflicts
        return [*seen, *judgement.problems, *differences, *self._judge_reconnections(report, strikes)]

    def _judge_reconnections(self, report: Report, strikes: list[Strike]) -> list[str]:
        hosts, violations = list(self.cluster.nodes), []
        for strike in strikes:
            if strike.kind in CONNECTION_FAULTS:
                since = strike.started_at if strike.kind in SILENCE_FAULTS else strike.ended_at
                line, late = silent_connections.judge(str(strike), since, hosts, self.records.calls)
                report.reconnections.append(line)
                violations += late
        return violations

    def compare_fingerprints(self, databases: dict[str, Path]) -> list[str]:
        return orm_verify.compare_fingerprints(databases)


def take_ledger(report: Report, ledger: verify.Ledger) -> None:
    report.applied = ledger.acknowledged
    report.unknown_applied = ledger.unknown_applied
    report.lost, report.doubled = len(ledger.lost), len(ledger.doubled)
