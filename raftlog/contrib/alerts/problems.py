"""Decides which conditions of a report are worth a mail, and which of them are the same problem. Keeps no state."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.sections import Found

AWAY: Final = "away"  # stands for every reason why a member is out of contact, since they alternate
NEVER_MAILED: Final = frozenset({"cannot_encrypt", "mail_fails"})
WITHOUT_LEADER: Final = frozenset({"not_formed", "no_majority", "majority_lost", "election"})
# Seconds that a restarted node or a new leader may need to find a problem again, as by its next attempt at a backup.
REDISCOVERY_TIME: Final = 90.0

Problems = dict[str, list[Found]]  # by key


def key_of(node_id: str, name: str) -> str:
    return f"{node_id}/{name}"


def split_key(key: str) -> tuple[str, str]:
    """Return the node's ID, which is "" for the whole cluster, and the name of the condition."""
    node_id, _, name = key.partition("/")
    return node_id, name


def problems_in(report: ClusterReport, exempt: Collection[str]) -> Problems:
    """Return the problems, except those of the `exempt` nodes."""
    unreachable = {row.node_id for row in report.members if not row.reachable}
    problems: Problems = {}
    for condition in report.conditions:
        if condition.name not in NEVER_MAILED and condition.node_id not in exempt:
            is_away = condition.node_id in unreachable or condition.name in ("silent", "cut_off")
            problems.setdefault(key_of(condition.node_id, AWAY if is_away else condition.name), []).append(condition)
    return problems


def would_show(report: ClusterReport, key: str, term_age: float) -> bool:
    """Return whether this problem would be in the report, if it still existed.

    For example, a full disk disappears from the report when its host goes down, and a failed call when the leader does.
    """
    node_id, name = split_key(key)
    if report.leader_id is None or report.witness_id:
        return False
    if not node_id:
        return name in WITHOUT_LEADER or term_age >= REDISCOVERY_TIME
    row = next((row for row in report.members if row.node_id == node_id), None)
    if row is None:  # it was removed
        return True
    return row.reachable and (name == AWAY or row.uptime >= REDISCOVERY_TIME)
