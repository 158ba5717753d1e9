"""The expiry of certificates and the dates of the optional parts, for the cluster report (summary.py)."""

from datetime import UTC, datetime
from typing import Final

from django.utils import translation
from django.utils.timesince import timesince

from raftlog.conf import current_settings
from raftlog.operations.status.extensions import PART_SUMMARY, reported_parts
from raftlog.operations.status.report import ClusterReport, MemberReport
from raftlog.operations.status.sections import CertificateExpiry

NEVER: Final = datetime(9999, 1, 1, tzinfo=UTC).timestamp()  # RFC 5280 §4.1.2.5


def first_expiry(rows: list[MemberReport]) -> CertificateExpiry | None:
    """Return the first certificate to expire, if any."""
    certificates = [
        CertificateExpiry(node_id=row.node_id, certificate=name, expires_at=expires_at)
        for row in rows
        for name, expires_at in (row.certificate_expiry or {}).items()
    ]
    return min(certificates, key=lambda each: each.expires_at, default=None)


def date_sentences(report: ClusterReport, now: float) -> list[str]:
    """Return the sentences of the optional parts, and one for any certificates. `now` is a Unix time."""
    modules = PART_SUMMARY.modules(current_settings(), reported=reported_parts(report))
    sentences = [each for module in modules for each in module.sentences(report, now)]
    if first := report.first_expiry:
        at = first.expires_at
        which = f"the {first.certificate} certificate of {first.node_id}"
        expiry = (
            "none expires"
            if at >= NEVER
            else f"{which} {'expires' if at > now else 'expired'} {describe_moment(at, now)}"
        )
        sentences.append(f"Certificates: {expiry}.")
    return sentences


def describe_moment(at: float, now: float) -> str:
    earlier, later = (datetime.fromtimestamp(each, UTC) for each in sorted((at, now)))
    with translation.override(None):
        span = timesince(earlier, later).replace("\xa0", " ") if abs(at - now) >= 60 else "less than a minute"
    return f"{f'in {span}' if at > now else f'{span} ago'}, at {datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M} UTC"
