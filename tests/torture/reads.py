"""The workload `reads`: reads through the ORM are linearizable on every node, while nodes are paused and cut off.

Application processes beside each node write and read registers (values of a map). The linearizability checker gets
all their operations. The mutation `no-barrier` reads the local database at once, and the checker must notice that.
Other reads use max_staleness(). They may return old values, but none that was overwritten longer ago.
"""

import itertools
from collections import Counter, defaultdict
from pathlib import Path
from typing import Any

from tests.checkers.history import History, Operation
from tests.checkers.linearizability import check
from tests.checkers.models import Register
from tests.torture.clients import Launch
from tests.torture.nemesis import Strike
from tests.torture.reads_client import STALENESS, Work
from tests.torture.report import Report
from tests.torture.workload import Workload

REGISTERS = ["r0", "r1"]
PREPARE = f"""
from tests.torture.torture_site.models import Pair
for name in {REGISTERS}:
    Pair.objects.create(key=name, value="0")
"""


class Registers(Register):
    """The checker's model. It checks each register by itself. A register begins with 0."""

    def __init__(self) -> None:
        super().__init__(0)

    def partition(self, operation: Operation) -> Any:
        return operation.key


class Reads(Workload):
    """Reads and writes of single rows on every host. Reads must be linearizable, or within their max_staleness()."""

    settings = {"PROPOSAL_TIMEOUT": 3.0}
    # Clients are not killed, because they write their histories at the end.
    kinds = ("isolate", "isolate_leader", "deaf", "mute_leader", "flapping", "pause", "pause_leader")
    mutations = ("no-barrier",)

    def count_clients(self) -> int:
        return len(self.cluster)

    def launch(self, name: str, slot: int) -> Launch:
        node, options = list(self.cluster)[slot], self.options
        work = Work(node.node_id, options.seed, options.threads, REGISTERS, str(self.directory), not options.mutation)
        return Launch(node, "tests.torture.reads_client", work)

    def start(self) -> None:
        self.prepare(PREPARE)
        self.clients.start()

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        lines = "".join(path.read_text() for path in sorted(self.directory.glob("*.history")))
        report.figures, problems = judge(list(History.from_json_lines(lines)))
        return problems


def judge(history: list[Operation]) -> tuple[dict[str, int], list[str]]:
    """(figures, problems) of the clients' operations."""
    bounded = [operation for operation in history if operation.action == "bounded_read"]
    rest = [operation for operation in history if operation.action != "bounded_read"]
    problems = []
    result = check(rest, Registers())
    if result.counterexample is not None:
        problems.append(f"not linearizable:\n{result.counterexample.text()}")
    elif not result.is_linearizable:
        problems.append(f"not decided within the checker's limits: {result.undecided}")
    problems += list(itertools.islice(too_old(bounded, [each for each in rest if each.action == "write"]), 5))
    reads = [operation for operation in rest if operation.action == "read"]
    figures = {
        "writes": len(rest) - len(reads),
        "writes without an answer": sum(operation.is_unknown for operation in rest),
        **Counter(f"linearizable reads on {operation.client[0]}" for operation in reads),
        "bounded reads": len(bounded),
    }
    return figures, problems


def too_old(reads: list[Operation], writes: list[Operation]) -> Any:
    """A text for each read under max_staleness() whose value was surely overwritten more than STALENESS before."""
    of_value = {write.argument: write for write in writes}
    of_register = defaultdict(list)
    for write in writes:
        of_register[write.key].append(write)
    for read in reads:
        written = of_value.get(read.output)
        settled_at = written.returned_at if written is not None else 0.0
        for write in of_register[read.key]:
            if write.invoked_at > settled_at and write.returned_at < read.invoked_at - STALENESS:
                age = read.invoked_at - write.returned_at
                yield f"{read} shows what {write} had overwritten {age:.3f} s before"
                break
