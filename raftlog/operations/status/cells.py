"""Formats the values of a member's row for `raft status` and the admin. Every process with templates loads this."""

from typing import Any

lazy from raftlog.operations.status.report import ClusterReport, MemberReport


def milliseconds(seconds: float | None) -> str | None:
    """Format a duration for display."""
    return None if seconds is None else f"{seconds * 1e3:.3g} ms" if seconds < 1 else f"{seconds:.1f} s"


def role_word(role: Any) -> str:
    """Format a role for display."""
    return str(role).replace("_", "-")


def has_diverged(row: MemberReport, report: ClusterReport) -> bool:
    """Return whether a member is out of service until its database is rebuilt, whether or not it is running."""
    is_named = any(each.name == "diverged" and each.node_id == row.node_id for each in report.conditions)
    return is_named or any(problem.code == "diverged" for problem in row.problems)


def member_state(row: MemberReport, report: ClusterReport) -> str:
    """Return a member's role or, if the role would suggest that all is well, its state."""
    if has_diverged(row, report):
        return "diverged" if row.reachable else "diverged, not responding"
    if not row.reachable:
        return "leader" if row.up else "cannot be reached"
    has_fault = any(each.node_id == row.node_id and not each.is_up for each in report.conditions)
    return f"{role_word(row.role)}, not up" if has_fault and row.kind != "waiting" else role_word(row.role)


def snapshot_of(row: MemberReport) -> dict[str, Any] | None:
    """Return {"text", "percent" (or None)} for the snapshot that a member is fetching or creating, if any."""
    if row.snapshots is None:
        return None
    if pulling := row.snapshots.pulling:
        return {"text": f"{pulling.step} {pulling.source}".strip(), "percent": pulling.percent}
    if making := row.snapshots.serving.making:
        done, total = making.bytes, making.total
        return {"text": "making a snapshot", "percent": round(100 * done / total, 1) if total else None}
    return None
