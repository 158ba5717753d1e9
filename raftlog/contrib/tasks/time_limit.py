"""Interrupts an attempt at its time limit. Otherwise a task that hangs would occupy one more worker with each retry.

This runs wherever the function is called. worker.py adds what only `db_worker` may do.
"""

import asyncio
import functools
import inspect
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from contextvars import ContextVar
from types import FrameType
from typing import Any, Final

from raftlog.client.interruptible import current_work
from raftlog.contrib.tasks.attempt import Attempt
from raftlog.contrib.tasks.programs import Programs, ThreadPrograms
from raftlog.contrib.tasks.watchdog import INTERVAL, Watchdog

is_supervised: Final = ContextVar("raftlog_task_is_supervised", default=False)  # by worker.py
# From worker.py, for the task's own function. A task that it calls may kill only its own programs.
worker_programs: Final[ContextVar[Programs | None]] = ContextVar("raftlog_task_programs", default=None)


class TaskTimedOut(BaseException):
    """Raised when a task exceeds its time limit.

    It is not an Exception, which the task's own retry loop might catch. `db_worker` records it as a failure.
    """


class _Interruption(KeyboardInterrupt):
    """Interrupts a task at its time limit, and must not reach the task's caller.

    psycopg cancels its query only for this class or a SystemExit, which ends the process if C code prints it.
    """


def timed_out(name: str, seconds: float) -> TaskTimedOut:
    return TaskTimedOut(f"{name} has exceeded its time_limit of {seconds:g} s")


def with_time_limit(function: Callable[..., Any], seconds: float) -> Callable[..., Any]:
    """Wrap a function, which then raises TaskTimedOut, or a coroutine function, which raises TimeoutError."""

    @functools.wraps(function)
    async def limited_coroutine(*args: Any, **kwargs: Any) -> Any:
        with _attempt(seconds, Programs) as attempt:
            loop = asyncio.get_running_loop()
            deadline = loop.time() + seconds
            killing = loop.call_at(deadline, attempt.programs.kill)  # it runs before the cancelled coroutine does
            try:
                async with asyncio.timeout_at(deadline):
                    return await function(*args, **kwargs)
            finally:
                killing.cancel()

    @functools.wraps(function)
    def limited(*args: Any, **kwargs: Any) -> Any:
        if not _is_alarm_available():
            with worker_programs.set(None):
                return function(*args, **kwargs)
        with _attempt(seconds, ThreadPrograms) as attempt:
            try:
                return _call_with_alarm(seconds, attempt.programs, lambda: function(*args, **kwargs))
            except (_Interruption, Exception) as error:
                if attempt.has_expired():  # a cancelled query, or SQLite's callback, gives an error of its own
                    raise timed_out(function.__qualname__, seconds) from error
                raise

    return limited_coroutine if inspect.iscoroutinefunction(function) else limited


def _is_alarm_available() -> bool:
    """Return whether this thread can use SIGALRM.

    Only the main thread can, and `db_worker --reload` runs tasks in another. A test runner or a calling task may also
    be using the alarm already.
    """
    is_main_thread = threading.current_thread() is threading.main_thread()
    return is_main_thread and hasattr(signal, "SIGALRM") and signal.getsignal(signal.SIGALRM) == signal.SIG_DFL


@contextmanager
def _attempt(seconds: float, programs_class: type[Programs]) -> Iterator[Attempt]:
    """Run the block as an attempt with a time limit of `seconds`.

    `programs_class` finds the programs that the attempt starts, unless `db_worker` already does.
    """
    supervised = worker_programs.get()
    with closing(programs_class()) if supervised is None else nullcontext(supervised) as programs:
        attempt = Attempt(seconds, programs, is_alone=is_supervised.get())
        watchdog = None if is_supervised.get() else Watchdog(attempt, lambda thread: thread is attempt.thread)
        try:
            with current_work.set(attempt), worker_programs.set(None):
                yield attempt
        finally:
            if watchdog is not None:
                watchdog.stop()
            attempt.end()


def _call_with_alarm(seconds: float, programs: Programs, function: Callable[[], Any]) -> Any:
    is_running = True  # together with the frame, this keeps the exception out of the `finally` clause

    def interrupt(number: int, frame: FrameType | None) -> None:
        if is_running and frame is not None and frame.f_code is not _call_with_alarm.__code__:
            programs.kill()  # first, because subprocess.run() would kill only its child, and orphan the others
            raise _Interruption

    signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, seconds, INTERVAL)
    try:
        return function()
    finally:
        is_running = False
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
