"""Acquires and releases locks, for the context manager of `raftlog.lock()` and for callers without a block."""

from __future__ import annotations

import asyncio
import os
import threading
from contextlib import ExitStack
from typing import Final

import raftlog
from raftlog.contrib import require_tables
from raftlog.contrib.locks import commands
from raftlog.contrib.locks.acquire import RETRYABLE, Attempt, Wanted
from raftlog.contrib.locks.lease import Lease
from raftlog.contrib.locks.renew import renewer
from raftlog.contrib.locks.steps import Blocking, EventLoop, Steps, at_once
from raftlog.contrib.locks.tables import LABEL, claims_of
from raftlog.exceptions import PermanentError, RaftlogError, SessionExpired
from raftlog.utils import clock

RELEASE_TIMEOUT: Final = 2.0  # seconds, after which the renewer releases the lock in the background

# The (thread, task, name) of each lock that is held or awaited, to detect a caller that would deadlock with itself.
# Each thread adds and removes only its own items, so the set needs no lock.
_held: set[tuple[int, int, str]] = set()
if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(after_in_child=_held.clear)


class LockContextManager:
    """The context manager for one block that holds a lock.

    Only the thread or task that enters the block may use this object.
    """

    _lease: Lease  # set once the lock is held
    _key: tuple[int, int, str]  # in _held, from the start of the wait until the end of the block

    def __init__(self, wanted: Wanted) -> None:
        self._wanted = wanted
        self._until_released = ExitStack()

    def __enter__(self) -> Lease:
        return at_once(self._enter(Blocking()))

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        at_once(self._leave(Blocking(), error))

    async def __aenter__(self) -> Lease:
        return await self._enter(EventLoop())

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        await self._leave(EventLoop(), error)

    async def _enter(self, steps: Steps) -> Lease:
        name = self._wanted.name
        self._key = (threading.get_ident(), _task_id(), name)
        if self._key in _held:
            raise PermanentError(f"this thread already holds or is waiting for {name!r}, and locks are not reentrant")
        _held.add(self._key)
        try:
            self._lease = await _acquire(steps, self._wanted)
        except BaseException:
            _held.discard(self._key)
            raise
        self._until_released.enter_context(raftlog.delay_shutdown())
        return self._lease

    async def _leave(self, steps: Steps, error: BaseException | None) -> None:
        try:
            if error is None:
                self._lease.check()
        finally:
            _held.discard(self._key)
            with self._until_released:
                if self._lease.is_mine:  # in a forked child the lock is the parent's
                    await _release(steps, self._lease)


def _task_id() -> int:
    try:
        return id(asyncio.current_task() or 0)
    except RuntimeError:  # no event loop runs in this thread
        return 0


# Without a block: for elections and management commands


def take(wanted: Wanted) -> Lease:
    """Acquire a lock and keep it renewed. Raises the same errors as lock()."""
    return at_once(_acquire(Blocking(), wanted))


def release(lease: Lease) -> None:
    """Release a lock. If the node does not answer, the renewer keeps trying until the lock expires."""
    at_once(_release(Blocking(), lease))


async def _acquire(steps: Steps, wanted: Wanted) -> Lease:
    await steps.call(require_tables, LABEL)
    attempt = Attempt(wanted)
    lease: Lease | None = None
    try:
        attempt.note_claims(await steps.call(claims_of, wanted.name))
        while lease is None:
            sent_at = clock.monotonic()
            acquire = commands.acquire.using(timeout=attempt.timeout())
            try:
                lease = attempt.answered(await steps.propose(acquire, **attempt.arguments()), sent_at)
            except SessionExpired:  # unlike other unknown outcomes, this is not an outage
                raise
            except RETRYABLE as error:
                attempt.failed(error)
            while lease is None:
                attempt.note_claims(await steps.call(claims_of, wanted.name))
                lease = attempt.handed_over()
                if lease is not None or attempt.should_ask():
                    break
                await steps.sleep(attempt.pause())
        renewer.keep(lease)
    except BaseException:
        renewer.release_later(attempt.owner, wanted.ttl)
        raise
    return lease


async def _release(steps: Steps, lease: Lease) -> None:
    renewer.forget(lease)
    try:
        await steps.propose(commands.release.using(timeout=RELEASE_TIMEOUT), owners=[lease.owner])
    except RaftlogError:
        renewer.release_later(lease.owner, lease.ttl)
    except asyncio.CancelledError:
        renewer.release_later(lease.owner, lease.ttl)
        raise
