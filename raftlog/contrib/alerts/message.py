"""The wording of a mail. Keeps no state."""

import textwrap
from collections.abc import Iterator
from typing import Final, NamedTuple

from raftlog.conf import Settings
from raftlog.contrib.alerts.problems import Changes, summary_of
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found
from raftlog.operations.status.sentences import sentence

MAX_SUBJECT: Final = 120  # characters


class Mail(NamedTuple):
    subject: str
    body: str


def situation_in(report: ClusterReport) -> str:
    return f"{sentence(report)} {report.health}"


def compose(changes: Changes, report: ClusterReport, settings: Settings) -> Mail:
    # The problems of the whole cluster come first, since the subject names only one.
    kinds = {"": changes.begun, "More failures: ": changes.escalated, "Still open: ": changes.reminders}
    present = [
        label + "\n".join(_with_remedy(condition))
        for label, problems in kinds.items()
        for key in sorted(problems)
        for condition in problems[key]
    ]
    ended = [f"Resolved: {changes.ended[key]}" for key in sorted(changes.ended)]
    first, *others = [paragraph.partition("\n")[0] for paragraph in (*present, *ended)]
    subject = f"{settings.cluster}: {textwrap.shorten(first, MAX_SUBJECT, placeholder=' …')}"
    paragraphs = [
        *present,
        *ended,
        f"Now: {situation_in(report)}",
        f"Sent by the node {settings.node_id} at {settings.address}. `manage.py raft status` shows the whole cluster.",
    ]
    return Mail(f"{subject} (and {len(others)} more)" if others else subject, "\n\n".join(paragraphs) + "\n")


def _with_remedy(condition: Found) -> Iterator[str]:
    yield summary_of(condition)
    if condition.advice:
        yield condition.advice
    for step in condition.steps:
        yield f"    {step['on']}$ {step['run']}"
