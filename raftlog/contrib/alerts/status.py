"""The condition of `raft status` for mail that cannot be sent (parts.py)."""

from collections.abc import Iterator
from typing import Final

from raftlog.conf import Settings
from raftlog.operations.status.conditions import Condition, describe_condition
from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found

PART: Final = "alerts"
CONDITIONS: Final = {
    "mail_fails": Condition(
        "cannot mail a problem to ADMINS: {detail}",
        "It retries every minute. Test the mail settings with `manage.py sendtestemail --admins` on {node}.",
        is_up=True,
        is_mailed=False,
    ),
}


def conditions(report: ClusterReport, settings: Settings) -> Iterator[Found]:
    for row in report.members:
        if error := row.parts.get(PART, {}).get("error"):
            yield describe_condition("mail_fails", row.node_id, catalog=CONDITIONS, detail=error)
