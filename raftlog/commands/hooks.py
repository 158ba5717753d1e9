"""Runs the `on_commit()` hooks of commands in threads of their own, so that one that hangs delays no other call."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context
from typing import Final, NamedTuple

from django.db import connections

from raftlog.utils import forks
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.commands")

MAX_THREADS: Final = 32  # each may open a connection to every database
WARN_EVERY: Final = 100  # calls whose hooks wait for a thread


class Hook(NamedTuple):
    command: str  # its name
    function: Callable[[], object]


def run_hooks(hooks: list[Hook]) -> None:
    """Run one call's hooks in order. Exceptions are only logged, because the call has committed."""
    for hook in hooks:
        try:
            Context().run(hook.function)
        except BaseException:  # even SystemExit, which would end the thread
            logger.exception(
                "an on_commit() hook of the command %r failed, and will not be run again. Fix that code",
                hook.command,
                extra=log_fields("receiver_failed", about=f"a hook of {hook.command}"),
            )


class HookThreads:
    """The hooks that this process has yet to run. Thread-safe. A thread ends when it finds no more."""

    def __init__(self) -> None:
        self._start_over()
        forks.in_child(self._start_over)

    def _start_over(self) -> None:
        self._changed = threading.Condition()  # guards the fields below
        self._waiting: deque[list[Hook]] = deque()  # one item for each call, in the order of the commits
        self._threads = 0
        self._committing = 0  # the number of open expecting() blocks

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

    def submit(self, hooks: list[Hook]) -> None:
        """Run one call's hooks in the background."""
        with self._changed:
            self._waiting.append(hooks)
            if self._threads == MAX_THREADS:
                if len(self._waiting) % WARN_EVERY == 0:
                    text = "the hooks of %d calls are waiting, because %d others are running. Shorten those"
                    logger.warning(text, len(self._waiting), MAX_THREADS, extra=log_fields("hooks_waiting"))
                return
            self._threads += 1
        name = f"{threading.current_thread().name}-hooks"  # in a test cluster, the name selects the host
        try:
            threading.Thread(target=self._main, name=name, daemon=True).start()
        except RuntimeError:  # the interpreter is exiting, or has no more threads
            self._main()

    def wait(self, timeout: float | None) -> bool:
        """Wait until all hooks have run. Returns False after `timeout` seconds."""
        with self._changed:
            return self._changed.wait_for(lambda: not (self._threads or self._committing), timeout)

    def _main(self) -> None:
        while (hooks := self._take()) is not None:
            run_hooks(hooks)
            connections.close_all()  # as after a request

    def _take(self) -> list[Hook] | None:
        with self._changed:
            if self._waiting:
                return self._waiting.popleft()
            self._threads -= 1
            self._changed.notify_all()
            return None


hook_threads: Final = HookThreads()
