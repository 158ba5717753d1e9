"""Does a project's command do the same on every node? This package runs it twice, under different conditions.

    @example(item_id=3)              # what `manage.py raft determinism` tries
    @command
    def buy(ctx, *, item_id): ...

    raft_determinism.check(buy, item_id=3)      # in a test, on the test's data

- cases.py has the calls to try, and conditions.py has the conditions that may differ between nodes.
- worker.py runs the calls in a process of its own. sources.py replaces the clock, chance and the host's name there.
- checker.py compares the runs and finds the guilty line.

This module imports no Django, so a project's own modules can import `example` from it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

__all__ = ["example"]


class Example(NamedTuple):
    """Arguments with which a command can be tried, and a function that makes the rows it needs."""

    command: Any
    arguments: dict[str, Any]
    given: Callable[[], object] | None


examples: list[Example] = []  # of the modules that have been imported so far; @example adds to it


def example(given: Callable[[], object] | None = None, /, **arguments: Any) -> Callable[[Any], Any]:
    """Say how a command can be tried. It stands above @command, and may be repeated.

    Args:
        given: makes the rows that the command needs. It is called on an empty migrated database, or on the fixtures.
        arguments: of the command.

    Raises TypeError if it stands below @command, or if the arguments do not fit the command.
    """

    def note(command: Any) -> Any:
        if not hasattr(command, "propose"):
            raise TypeError(f"@example stands above @command, not below it: {command!r}")
        command.arguments.check(getattr(command, "__qualname__", "the command"), arguments)
        examples.append(Example(command, arguments, given))
        return command

    return note
