"""Lets a lock be released after an exception that may strike anywhere, such as a task's time limit.

Guarding each step against such an exception is hopeless, so whoever raises it cleans up afterwards.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final


class InterruptibleWork(ABC):
    def __init__(self) -> None:
        # For each lock that the work holds or waits for, what releases it without blocking.
        self.releases: Final[dict[object, Callable[[], None]]] = {}

    @abstractmethod
    def must_keep_locks(self) -> bool:
        """Return whether the caller has been interrupted while threads or programs that its locks protect still run."""


current_work: Final[ContextVar[InterruptibleWork | None]] = ContextVar("raftlog_interruptible_work", default=None)
