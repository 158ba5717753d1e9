"""Formats the values of a member's row for `raft status` and the admin. Every process with templates loads this."""

from typing import Any

lazy from raftlog.operations.status.report import MemberReport


def milliseconds(seconds: float | None) -> str | None:
    """Format a duration for display."""
    return None if seconds is None else f"{seconds * 1e3:.3g} ms" if seconds < 1 else f"{seconds:.1f} s"


def role_word(role: Any) -> str:
    """Format a role for display."""
    return str(role).replace("_", "-")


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
