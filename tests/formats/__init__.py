"""Stored bytes of everything that raftlog sends or keeps, which all later code must read (rule: stored formats).

`stored/unreleased` is what this code writes, and `python -m tests.formats` renews it. Each other directory in `stored`
is a release's copy, and never changes.
"""

from pathlib import Path

STORED = Path(__file__).parent / "stored"
UNRELEASED = STORED / "unreleased"
RELEASES = sorted({UNRELEASED, *STORED.glob("*/")})
RENEW = "python -m tests.formats"


def advice(release: Path) -> str:
    """What to do about a fixture that this code does not read as it was written."""
    if release == UNRELEASED:
        return f"If the change is intended, renew the fixtures with `{RENEW}` (see CONTRIBUTING.md)"
    return f"Release {release.name} wrote this. Only append fields, or add a feature version (see CONTRIBUTING.md)"
