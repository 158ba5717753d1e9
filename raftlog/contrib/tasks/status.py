"""The conditions of `raft status` that concern tasks (parts.py)."""

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from raftlog.conf import Settings
from raftlog.contrib.tasks.report import PART, TaskCounts
from raftlog.operations.status.conditions import JOB_FAILING, RAFT, Condition, describe_condition
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found

CONDITIONS: Final = {
    "tasks_exhausted": Condition(
        "Tasks have used up their attempts: {detail}.",
        "List them, and remove the cause. Then add --retry to run them again, or --discard to delete them:",
        (f"{{member}}$ {RAFT} tasks",),
        is_up=True,
        exit_code=JOB_FAILING,
    ),
    "tasks_unknown": Condition(
        "Unfinished tasks are not retried, because {member} cannot import their code: {detail}.",
        "Deploy a release that has the code. Or list them, and add --discard to delete them:",
        (f"{{member}}$ {RAFT} tasks",),
        is_up=True,
        exit_code=JOB_FAILING,
    ),
    "tasks_waiting": Condition(
        "No worker takes tasks that are due: {detail}.",
        "Start `manage.py db_worker` with that --queue-name and --backend, or restart it if it hangs. List the tasks:",
        (f"{{member}}$ {RAFT} tasks",),
        is_up=True,
        exit_code=JOB_FAILING,
    ),
}


def conditions(report: ClusterReport, settings: Settings) -> Iterator[Found]:
    """Yield the conditions for exhausted, unknown and waiting tasks.

    The leader's view is preferred, because its release decides what is retried.
    """
    rows = [row for row in report.members if PART in row.parts and row.cluster_id == report.cluster_id]
    if not rows:
        return
    row = max(rows, key=lambda row: (row.node_id == report.leader_id, row.last_applied or 0))
    counts = msgspec.convert(row.parts[PART], TaskCounts)
    for field, numbers in (("exhausted", counts.exhausted), ("unknown", counts.unknown), ("waiting", counts.waiting)):
        if numbers:
            detail = _describe(numbers, "in" if field == "waiting" else "of")
            found = describe_condition(f"tasks_{field}", catalog=CONDITIONS, member=row.node_id, detail=detail)
            yield replace(found, failures=counts.failures.get(field, {}))


def _describe(numbers: Mapping[str, int], preposition: str) -> str:
    return ", ".join(f"{count:,} {preposition} {name}" for name, count in sorted(numbers.items()))
