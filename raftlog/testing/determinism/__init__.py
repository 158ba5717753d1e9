"""Checks that a project's commands have the same effect on every node, by running them under different conditions.

    @example(item_id=3)              # what `manage.py raft determinism` tries
    @command
    def buy(ctx, *, item_id): ...

    raft_determinism.check(buy, item_id=3)      # in a test, on the test's data

- cases.py defines the calls to try, and conditions.py the conditions that may differ between nodes.
- worker.py runs the calls in a separate process, where sources.py replaces the clock, randomness and the host name.
- checker.py compares the runs and finds the line responsible for a difference.

This module does not import Django, so a project's own modules can import `example` from it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

__all__ = ["example"]


class Example(NamedTuple):
    """Arguments with which to try a command, and a function that creates the rows it needs."""

    command: Any
    arguments: dict[str, Any]
    given: Callable[[], object] | None


examples: list[Example] = []  # of the modules that have been imported so far; @example adds to it


def example(given: Callable[[], object] | None = None, /, **arguments: Any) -> Callable[[Any], Any]:
    """Declare an example call for `manage.py raft determinism`. Place it above @command, as many times as you need.

    Args:
        given: A function that creates the rows that the command needs. It is called on a freshly migrated database,
            after any fixtures have been loaded.
        **arguments: The command's arguments.

    Returns:
        A decorator that records the example and returns the command unchanged.

    Raises:
        TypeError: The decorator is below @command, or the arguments do not match the command.
    """

    def note(command: Any) -> Any:
        if not hasattr(command, "propose"):
            raise TypeError(f"@example must be placed above @command, not below it: {command!r}")
        command.arguments.check(getattr(command, "__qualname__", "the command"), arguments)
        examples.append(Example(command, arguments, given))
        return command

    return note
