"""The age of the newest backup and the expiry of certificates, for the cluster report (status.py)."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, Final

from django.utils import translation
from django.utils.timesince import timesince

from raftlog.operations.status.report import ClusterReport, MemberReport

NEVER: Final = datetime(9999, 1, 1, tzinfo=UTC).timestamp()  # RFC 5280 §4.1.2.5


def dates_of(rows: list[MemberReport]) -> dict[str, Any]:
    """Return the newest backup that any member has seen, and the first certificate to expire. Either may be None."""
    backups = [row.last_backup for row in rows if row.last_backup]
    certificates: list[dict[str, Any]] = [
        {"node_id": row.node_id, "certificate": name, "expires_at": expires_at}
        for row in rows
        for name, expires_at in (row.certificate_expiry or {}).items()
    ]
    return {
        "last_backup": max(backups, key=lambda each: (each["made_at"], not each["error"]), default=None),
        "first_expiry": min(certificates, key=lambda each: each["expires_at"], default=None),
    }


def date_sentences(report: ClusterReport, now: float) -> list[str]:
    """Return a sentence for the backups and one for the certificates, if there are any. `now` is a Unix time."""
    sentences = []
    if backup := report.last_backup:
        found = _when(backup["made_at"], now) if backup["made_at"] else "none found"
        if backup["error"]:
            sentences.append(f"Last backup: {found} ({backup['error']}).")
        else:
            advice = "" if backup["made_at"] else " Make one with `manage.py raft backup --storage NAME`."
            sentences.append(f"Last backup: {found}.{advice}")
        if others := backup["other_clusters"]:
            sentences.append(
                f"The storage also has the files of {', '.join(others)}, which are never deleted automatically. See "
                f"`manage.py raft backup --storage {backup['storage']} --list`."
            )
    if first := report.first_expiry:
        at = first["expires_at"]
        which = f"the {first['certificate']} certificate of {first['node_id']}"
        expiry = "none expires" if at >= NEVER else f"{which} {'expires' if at > now else 'expired'} {_when(at, now)}"
        sentences.append(f"Certificates: {expiry}.")
    return sentences


def _when(at: float, now: float) -> str:
    earlier, later = (datetime.fromtimestamp(each, UTC) for each in sorted((at, now)))
    with translation.override(None):
        span = timesince(earlier, later).replace("\xa0", " ")
    return f"{f'in {span}' if at > now else f'{span} ago'}, at {datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M} UTC"
