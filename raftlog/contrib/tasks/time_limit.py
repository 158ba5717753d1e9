"""Interrupts an attempt at its time limit. Otherwise a task that hangs would occupy one more worker with each retry."""

import asyncio
import functools
import inspect
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


class TaskTimedOut(BaseException):
    """Not an Exception, which the task's own retry loop might catch. `db_worker` records it as a failure."""


def with_time_limit(function: Callable[..., Any], seconds: float) -> Callable[..., Any]:
    """Wrap a function, which then raises TaskTimedOut, or a coroutine function, which raises TimeoutError."""

    @functools.wraps(function)
    async def limited_coroutine(*args: Any, **kwargs: Any) -> Any:
        async with asyncio.timeout(seconds):
            return await function(*args, **kwargs)

    @functools.wraps(function)
    def limited(*args: Any, **kwargs: Any) -> Any:
        if not _is_alarm_available():
            return function(*args, **kwargs)
        with _alarm(seconds, f"{function.__qualname__} has exceeded its time_limit of {seconds:g} s"):
            return function(*args, **kwargs)

    return limited_coroutine if inspect.iscoroutinefunction(function) else limited


def _is_alarm_available() -> bool:
    """It is in `db_worker`, unless that reloads code. A test runner or a calling task may be using the alarm."""
    is_main_thread = threading.current_thread() is threading.main_thread()
    return is_main_thread and hasattr(signal, "SIGALRM") and signal.getsignal(signal.SIGALRM) == signal.SIG_DFL


@contextmanager
def _alarm(seconds: float, message: str) -> Iterator[None]:
    def interrupt(*_: object) -> None:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)  # the exception may also interrupt the cleanup below
        raise TaskTimedOut(message)

    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
