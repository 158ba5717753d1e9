"""How stale the reads of the current thread or task may be, where that differs from RAFTLOG["MAX_STALENESS"].

Rule: fresh reads.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass


@dataclass(slots=True)
class _Block:
    seconds: float
    outer: _Block | None
    has_ended: bool = False  # a task that was created in the block still refers to it


_innermost: ContextVar[_Block | None] = ContextVar("raftlog_staleness", default=None)


def allowed(default: float) -> float:
    """Return the limit of the innermost block in seconds, or `default` outside any block. 0 means fresh reads."""
    block = _innermost.get()
    while block is not None and block.has_ended:
        block = block.outer
    return default if block is None else block.seconds


def enter(seconds: float = math.inf) -> None:
    """Allow this thread's or task's reads to be up to `seconds` stale, until the matching leave().

    A thread that never calls leave() keeps the limit until it ends.
    """
    _innermost.set(_Block(seconds, _innermost.get()))


def leave() -> None:
    """End the innermost block."""
    block = _innermost.get()
    if block is not None:
        block.has_ended = True
        _innermost.set(block.outer)


@contextmanager
def local_reads() -> Iterator[None]:
    """Read this host's database as it is, for code that must work without a node or a leader. Also a decorator."""
    enter()
    try:
        yield
    finally:
        leave()
