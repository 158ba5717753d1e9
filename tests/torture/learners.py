"""The workload `learners`: temporary learners come and go while the voters have faults (rule: temporary learners).

Every host's client checks its reads as in `fresh-reads`. Those on the learners also add to the ledger. The run
continues until the learners have had each of their faults (learner_slot.py).
"""

import itertools
import random
from collections import Counter
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from raftlog.exceptions import RaftlogError
from raftlog.operations.status.requests import GetStatus
from raftlog.testing.processes import NodeProcess, ProcessCluster
from raftlog.utils import clock
from tests.torture.clients import Launch
from tests.torture.fresh_reads import FreshReads
from tests.torture.fresh_reads_client import WAYS
from tests.torture.learner_slot import FAULTS, LearnerSlot
from tests.torture.nemesis import Strike
from tests.torture.options import Options
from tests.torture.report import Report
from tests.torture.schedule import COMMON
from tests.torture.verify import Ledger, open_database

SLOTS: Final = ("x", "y")
REMOVAL_TIMEOUT: Final = 60.0  # seconds, after all faults have ended


class Learners(FreshReads):
    """Temporary learners stop, die, freeze and restart. Their reads are fresh, and none of their writes is lost."""

    kinds = (*(kind for kind in COMMON if not kind.endswith("_holder")), "transfer")
    fault_seconds = 0.0
    mutations = ("learners-read-locally",)

    def __init__(self, cluster: ProcessCluster, options: Options) -> None:
        super().__init__(cluster, options)
        self._learners: list[LearnerSlot] = []
        self._permanent_members: dict[str, Any] = {}  # the configuration before the first learner

    def count_hosts(self) -> int:
        return len(self.cluster) + len(SLOTS)

    def start(self) -> None:
        super().start()
        self._permanent_members = msgspec.to_builtins(self.cluster.running[0].client().send(GetStatus()).configuration)
        rng = random.Random(f"learners/{self.options.seed}")
        faults = itertools.cycle(rng.sample(FAULTS, len(FAULTS)))
        for host, name in enumerate(SLOTS, len(self.cluster)):
            self._learners.append(LearnerSlot(name, self.cluster, faults, rng, partial(self._launch_on_learner, host)))

    def _launch_on_learner(self, host: int, name: str, node: NodeProcess) -> Launch:
        return Launch(node, "tests.torture.learners_client", self._work(name, host))

    def poll(self) -> None:
        for slot in self._learners:
            slot.advance()

    def _survived(self) -> Counter[str]:
        return sum((slot.survived for slot in self._learners), Counter())

    def _violations(self) -> list[str]:
        return [text for slot in self._learners for text in slot.violations]

    def progress(self) -> str:
        return f"{self._checked():,} reads, {self._survived().total()} faults of learners"

    def is_finished(self) -> bool:
        return len(self._survived()) == len(FAULTS) or bool(self._violations() or self._lines("stale"))

    def stop(self) -> list[str]:
        for slot in self._learners:
            slot.is_ending = True
        while not all(slot.has_ended for slot in self._learners):
            self.poll()
            clock.sleep(0.25)
        of_clients = [text for slot in self._learners for text in slot.clients.stop()]
        return [*self._violations(), *of_clients, *super().stop(), *self._check_members()]

    def _check_members(self) -> list[str]:
        running = {slot.node_id for slot in self._learners if slot.node.is_running}
        try:
            statuses = self.cluster.wait_for(
                lambda found: all(each and each["temporary_learners"].keys() == running for each in found.values()),
                REMOVAL_TIMEOUT,
                f"the temporary learners are exactly those that run, {sorted(running)}",
            )
        except RaftlogError as error:
            return [str(error)]
        return [
            f"the permanent members were {self._permanent_members}, but {node_id} now has {status['configuration']}"
            for node_id, status in statuses.items()
            if status["configuration"] != self._permanent_members
        ]

    def databases(self) -> dict[str, Path]:
        learners = [slot.node for slot in self._learners if not slot.violations]
        return super().databases() | {node.node_id: node.database for node in learners}

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        problems = super().judge(report, databases, strikes)
        with open_database(next(iter(databases.values()))) as connection:
            applied = [reference for (reference,) in connection.execute("SELECT reference FROM torture_entry")]
        acknowledged = self._lines("ledger")
        readers = [thread for host in self._board.counts[len(self.cluster) :] for thread in host]
        report.figures["reads checked on learners"] = sum(sum(counts[: len(WAYS)]) for counts in readers)
        report.figures["ledger lines from learners"] = len(acknowledged)
        report.figures |= {f"learners {fault}": self._survived()[fault] for fault in FAULTS}
        return problems + ledger_problems(acknowledged, applied)

    def close(self) -> None:
        for slot in self._learners:
            slot.close()
        super().close()


def ledger_problems(acknowledged: Iterable[str], applied: Iterable[str]) -> list[str]:
    counts = Counter(applied)
    lost = [reference for reference in acknowledged if reference not in counts]
    doubled = [reference for reference, count in counts.items() if count > 1]
    return Ledger("writes of learners", lost=lost, doubled=doubled).problems()
