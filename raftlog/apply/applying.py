"""Tells code whether its thread is running a command. The commands themselves are in raftlog.commands."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Protocol


class CommandCall(Protocol):
    """One call of a command. commands.context.CommandContext implements it, and documents the fields."""

    index: int
    command: str
    effects: list[Callable[[], Any]]


# `command` is the CommandCall that this thread is running, or None. It is set around each command and its hooks.
# `is_over` is true while the hooks of a committed command run.
applying = threading.local()


def is_applying() -> bool:
    """Return whether this thread is running a command, including its signal receivers and `on_commit()` hooks.

    Such code runs on every node. If it has effects outside the database, check this first or use `ctx.on_leader()`.
    """
    return getattr(applying, "command", None) is not None


def runs_command() -> bool:
    """Like is_applying(), but False during the hooks."""
    return is_applying() and not getattr(applying, "is_over", False)
