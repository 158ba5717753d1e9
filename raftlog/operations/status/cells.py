"""Formats the values of a member's row for `raft status` and the admin. Every process with templates loads this."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raftlog.operations.status.report import MemberReport


def milliseconds(seconds: float | None) -> str | None:
    """Format a duration for display."""
    return None if seconds is None else f"{seconds * 1e3:.3g} ms" if seconds < 1 else f"{seconds:.1f} s"


def role_word(role: Any) -> str:
    """Format a role for display."""
    return str(role).replace("_", "-")


def snapshot_of(row: MemberReport) -> dict[str, Any] | None:
    """Return {"text", "percent" (or None)} for the snapshot that a member is fetching or creating, if any."""
    snapshots = row.snapshots or {}
    if pulling := snapshots.get("pulling"):
        text = f"{pulling.get('step', 'pulling a snapshot')} {pulling.get('from', '')}".strip()
        return {"text": text, "percent": pulling.get("percent")}
    if making := (snapshots.get("serving") or {}).get("making"):
        done, total = making.get("bytes", 0), making.get("total", 0)
        return {"text": "making a snapshot", "percent": round(100 * done / total, 1) if total else None}
    return None
