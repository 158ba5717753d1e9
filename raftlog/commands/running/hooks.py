"""Runs the `on_commit()` hooks of commands in threads of their own, so that one that hangs delays no other call."""

import decimal
import logging
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Final, NamedTuple

from django.db import Error, connections

from raftlog.client.propose import current_session
from raftlog.commands.running.request_cycle import run_like_request
from raftlog.utils import forks
from raftlog.utils.log_fields import log_fields
from raftlog.utils.reporting import report_exception

logger = logging.getLogger("raftlog.commands")

MAX_THREADS: Final = 32  # each may open a connection to every database
WARN_EVERY: Final = 100  # calls whose hooks wait for a thread

in_hook: Final = ContextVar("raftlog_in_hook", default=False)


class Hook(NamedTuple):
    command: str  # its name
    function: Callable[[], object]


class _Job(NamedTuple):
    """The hooks of one call."""

    hooks: list[Hook]
    decimal_context: decimal.Context  # the worker's, because a new thread has the default one
    release_caller: Callable[[], None] | None


def run_hooks(hooks: list[Hook]) -> None:
    """Run one call's hooks in order. Exceptions are only logged, because the call has committed."""
    for hook in hooks:
        run_like_request(_run_hook, hook)


def _run_hook(hook: Hook) -> None:
    in_hook.set(True)
    try:
        hook.function()
    except BaseException as error:  # noqa: BLE001  (even SystemExit, which would end the thread)
        text = f"an on_commit() hook of the command {hook.command!r} failed, and will not be run again. Fix that code"
        fields = log_fields("receiver_failed", about=f"a hook of {hook.command}")
        report_exception(logger, text, error, extra=fields)


class HookThreads:
    """The hooks that this process has yet to run. Thread-safe. A thread ends when it finds no more."""

    def __init__(self) -> None:
        self._start_over()
        forks.in_child(self._start_over)

    def _start_over(self) -> None:
        self._changed = threading.Condition()  # guards the fields below
        self._waiting: deque[_Job] = deque()  # those that found no free thread, in the order of the commits
        self._threads = 0
        self._committing = 0  # the number of open expecting() blocks
        self._unfinished: Counter[str] = Counter()  # the hooks that are running or waiting, by their command
        self._publish: Callable[[Iterable[str]], None] | None = None

    def publish_to(self, publish: Callable[[Iterable[str]], None]) -> None:
        """Register `publish`, which gets the commands that have unfinished hooks whenever those may have changed."""
        with self._changed:
            self._publish = publish

    @contextmanager
    def expecting(self) -> Iterator[None]:
        """Wrap a commit and its submit(), because a caller may hear of the commit and exit between the two."""
        with self._changed:
            self._committing += 1
        try:
            yield
        finally:
            with self._changed:
                self._committing -= 1
                self._changed.notify_all()

    def submit(self, hooks: list[Hook], key: bytes | None = None) -> None:
        """Run one call's hooks in the background.

        Pass the call's `key` if its caller waits for their end. If no thread is free, the caller is released at once,
        so that the slow hooks of other calls do not delay every caller.
        """
        # This thread's proposer is the node that has committed the call. A new thread might start another node.
        release_caller = partial(current_session().proposer.note_hooks_ended, key) if key is not None else None
        if not hooks:
            if release_caller is not None:
                release_caller()
            return
        job = _Job(hooks, decimal.getcontext().copy(), release_caller)
        self._count(hooks, 1)
        with self._changed:
            has_free_thread = self._threads < MAX_THREADS
            if has_free_thread:
                self._threads += 1
            else:
                self._waiting.append(job._replace(release_caller=None))
                if len(self._waiting) % WARN_EVERY == 0:
                    text = "the hooks of %d calls are waiting, because %d others are running. Shorten those"
                    logger.warning(text, len(self._waiting), MAX_THREADS, extra=log_fields("hooks_waiting"))
        if has_free_thread:
            self._start_thread(job)
        elif release_caller is not None:
            release_caller()

    def wait(self, timeout: float | None) -> bool:
        """Wait until all hooks have run. Return False after `timeout` seconds."""
        with self._changed:
            return self._changed.wait_for(lambda: not (self._threads or self._committing), timeout)

    def _count(self, hooks: list[Hook], change: int) -> None:
        with self._changed:
            for hook in hooks:
                self._unfinished[hook.command] += change
                if not self._unfinished[hook.command]:
                    del self._unfinished[hook.command]
            if self._publish is not None:
                self._publish(self._unfinished)

    def _start_thread(self, job: _Job) -> None:
        name = f"{threading.current_thread().name}-hooks"  # in a test cluster, the name selects the host
        try:
            threading.Thread(target=self._main, args=[job], name=name, daemon=True).start()
        except RuntimeError:  # the interpreter is exiting, or has no more threads
            self._main(job)

    def _main(self, job: _Job | None) -> None:
        while job is not None:
            with decimal.localcontext(job.decimal_context):
                run_hooks(job.hooks)
            self._count(job.hooks, -1)
            if job.release_caller is not None:
                job.release_caller()
            with suppress(Error):
                connections.close_all()  # whatever CONN_MAX_AGE is, because the thread may end now
            job = self._take()

    def _take(self) -> _Job | None:
        with self._changed:
            if self._waiting:
                return self._waiting.popleft()
            self._threads -= 1
            self._changed.notify_all()
            return None


hook_threads: Final = HookThreads()
