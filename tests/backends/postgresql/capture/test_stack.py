"""The stack of captured changes, which is stored in pages."""

import pytest

from raftlog.backends.postgresql.capture import stack
from raftlog.backends.postgresql.capture.stack import EMPTY, CapturedChange, ChangeStack

pytestmark = pytest.mark.postgresql


def test_the_stack_unwinds_across_its_pages(monkeypatch):
    monkeypatch.setattr(stack, "PAGE_BYTES", 100)
    changes, found = [CapturedChange(f"{height}:7", "I", 1, "(x)", "", "") for height in range(1, 21)], ChangeStack()
    for change in changes:
        found.push(change)
    for height in (20, 19, 12, 3, 1):
        found.unwind(f"{height}:7")
        assert list(found) == changes[:height]
    found.unwind(EMPTY)
    assert (list(found), found.size) == ([], 0)
