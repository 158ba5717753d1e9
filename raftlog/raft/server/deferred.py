"""Callbacks and sends that a thread collects inside the monitor and runs after leaving it."""

import threading
from collections.abc import Callable, Sequence
from typing import Any

# A function, and its arguments.
type Call = tuple[Any, ...]
type DeferredCalls = list[Call]


class _Ending(threading.local):
    """The functions to call at the end of this thread's innermost run(), or None outside run()."""

    flushes: list[Callable[[], None]] | None = None


_ending = _Ending()


def run(deferred: Sequence[Call]) -> None:
    """Make the calls, in order. Monitor: must not be held."""
    if not deferred:
        return
    outer, _ending.flushes = _ending.flushes, []
    try:
        for function, *arguments in deferred:
            function(*arguments)
    finally:
        flushes, _ending.flushes = _ending.flushes, outer
        for flush in flushes:
            flush()


def at_the_end(flush: Callable[[], None]) -> None:
    """Call `flush` at the end of this thread's run(), so that responses are sent together, or now outside run()."""
    if _ending.flushes is None:
        flush()
    else:
        _ending.flushes.append(flush)
