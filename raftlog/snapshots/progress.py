"""The callback through which long work on a snapshot reports its progress."""

from collections.abc import Callable

# (bytes done, total bytes)
Progress = Callable[[int, int], object]


def ignore_progress(done: int, total: int) -> None:
    """Do nothing. This is the default progress callback."""


def part_of(on_progress: Progress, number: int, parts: int) -> Progress:
    """Return the callback for one of several equal parts of some work. They are numbered from 0."""
    return lambda done, total: on_progress((number * total + done) // parts, total)
