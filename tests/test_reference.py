"""The reference pages name every setting and every check, and nothing else."""

import re
from pathlib import Path

import pytest

from raftlog import conf

ROOT = Path(__file__).parents[1]


def test_every_setting_is_documented():
    text = (ROOT / "docs/reference/settings.md").read_text()
    rows = [line for line in text.splitlines() if line.startswith("| `")]
    documented = {key for row in rows for key in re.findall(r"`([A-Z_]+)`", row.split("|")[1])}
    assert documented == set(conf.KNOWN_KEYS)


@pytest.mark.parts
def test_every_check_is_documented():
    source = "".join(path.read_text() for path in (ROOT / "raftlog").rglob("*.py"))
    used = set(re.findall(r'"([EW]0\d\d)"', source))
    documented = set(re.findall(r"^## ([EW]\d+)$", (ROOT / "docs/reference/checks.md").read_text(), re.MULTILINE))
    assert used == documented
