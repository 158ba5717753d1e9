"""A command that draws from a sequence, as a command of a project does."""

from __future__ import annotations

from typing import Any

from raftlog.client.command import command
from raftlog.contrib import sequences


@command
def draw_number(ctx: Any, *, sequence: str) -> int:
    """The next number of a sequence."""
    return int(sequences.draw(ctx, sequence))
