"""`raftlog.lock()` and `raftlog.semaphore()` hold a lock of the whole cluster during a `with` or `async with` block."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from typing import Any, Final

from raftlog import clock
from raftlog.contrib import require_tables
from raftlog.contrib.locks import commands
from raftlog.contrib.locks.acquire import RETRYABLE, Attempt, Wanted
from raftlog.contrib.locks.exceptions import AlreadyHeld
from raftlog.contrib.locks.fence import Fence
from raftlog.contrib.locks.renew import keeper
from raftlog.contrib.locks.steps import Blocking, EventLoop, Steps, at_once
from raftlog.contrib.locks.tables import LABEL, claims_of
from raftlog.exceptions import RaftlogError

OnLost = Callable[[Fence], Any]

RELEASE_TIMEOUT: Final = 2.0  # seconds; after that the keeper releases the lock in the background

# (thread, task, name) of the locks that are held or waited for. Asking for one again would wait for itself.
# Each thread adds and removes only its own items, so the set needs no lock.
_held: set[tuple[int, int, str]] = set()
os.register_at_fork(after_in_child=_held.clear)


def lock(
    name: str, ttl: float = 30.0, wait: float | None = None, *, on_lost: OnLost | None = None, label: str = ""
) -> Holding:
    """Hold the lock `name` of the whole cluster: `with raftlog.lock("report", ttl=30, wait=10) as fence:`

    Args:
        name: 1 to 200 characters.
        ttl: seconds after which the lock is free again if its holder dies. It is renewed every third of that.
        wait: seconds to wait for it, in the order of those who ask. None: for ever. 0: not at all.
        on_lost: called with the fence if the lock is lost inside the block, in the thread that renews.
        label: names the holder in `manage.py raft locks`. Default: host, program and pid.

    Raises:
        LockNotAcquired: it was not free in time. AlreadyHeld: this thread or task holds it.
        LockLost: at the end of the block, if the lock was lost and the block raised nothing else.
        NotProposed, OutcomeUnknown: with wait=0. Otherwise they are tried again until `wait` is over.
        InsideTransaction: called in an open transaction of the replicated database.
    """
    return Holding(Wanted(name, ttl, wait, 1, on_lost, label))


def semaphore(
    name: str,
    limit: int,
    ttl: float = 30.0,
    wait: float | None = None,
    *,
    on_lost: OnLost | None = None,
    label: str = "",
) -> Holding:
    """As lock(), for up to `limit` holders at once. All callers must say the same limit."""
    return Holding(Wanted(name, ttl, wait, limit, on_lost, label))


alock, asemaphore = lock, semaphore  # for `async with`; a cancelled wait leaves the queue


class Holding:
    """One block that holds a lock. Only the thread or task that enters the block uses it."""

    _fence: Fence  # set once the lock is held
    _key: tuple[int, int, str]  # in _held, from the start of the wait until the end of the block

    def __init__(self, wanted: Wanted) -> None:
        self._wanted = wanted

    def __enter__(self) -> Fence:
        return at_once(self._enter(Blocking()))

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        at_once(self._leave(Blocking(), error))

    async def __aenter__(self) -> Fence:
        return await self._enter(EventLoop())

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        await self._leave(EventLoop(), error)

    async def _enter(self, steps: Steps) -> Fence:
        name = self._wanted.name
        self._key = (threading.get_ident(), _task_id(), name)
        if self._key in _held:
            raise AlreadyHeld(
                f"this thread holds {name!r} already, or waits for it, and would wait for itself: hold it once, outside"
            )
        _held.add(self._key)
        try:
            self._fence = await _acquire(steps, self._wanted)
        except BaseException:
            _held.discard(self._key)
            raise
        return self._fence

    async def _leave(self, steps: Steps, error: BaseException | None) -> None:
        try:
            if error is None:
                self._fence.check()
        finally:
            _held.discard(self._key)
            if self._fence.is_mine:  # in a forked child the lock is the parent's
                await _release(steps, self._fence)


def _task_id() -> int:
    try:
        return id(asyncio.current_task() or 0)
    except RuntimeError:  # no event loop runs in this thread
        return 0


# Without a block: for elections and management commands


def take(wanted: Wanted) -> Fence:
    """Acquire a lock, and keep it renewed. Raises as lock()."""
    return at_once(_acquire(Blocking(), wanted))


def release(fence: Fence) -> None:
    """Release a lock. If no node answers, the keeper goes on trying, until the ttl ends the lock."""
    at_once(_release(Blocking(), fence))


async def _acquire(steps: Steps, wanted: Wanted) -> Fence:
    await steps.call(require_tables, LABEL)
    attempt = Attempt(wanted)
    fence: Fence | None = None
    try:
        attempt.look(await steps.call(claims_of, wanted.name))
        while fence is None:
            sent_at = clock.monotonic()
            acquire = commands.acquire.with_options(timeout=attempt.timeout())
            try:
                fence = attempt.answered(await steps.propose(acquire, **attempt.arguments()), sent_at)
            except RETRYABLE as error:
                attempt.failed(error)
            while fence is None:
                attempt.look(await steps.call(claims_of, wanted.name))
                fence = attempt.handed_over()
                if fence is not None or attempt.should_ask():
                    break
                await steps.sleep(attempt.pause())
        keeper.keep(fence)
    except BaseException:
        keeper.release_later(attempt.owner, wanted.ttl)
        raise
    return fence


async def _release(steps: Steps, fence: Fence) -> None:
    keeper.forget(fence)
    try:
        await steps.propose(commands.release.with_options(timeout=RELEASE_TIMEOUT), owners=[fence.owner])
    except RaftlogError:
        keeper.release_later(fence.owner, fence.ttl)
    except asyncio.CancelledError:
        keeper.release_later(fence.owner, fence.ttl)
        raise
