"""One thread of each process renews its locks, notices lost ones, and releases those that could not be released."""

from __future__ import annotations

import atexit
import logging
import os
import threading
from typing import Any, Final

from raftlog import clock
from raftlog.contrib.locks import commands
from raftlog.contrib.locks.fence import SURE, Fence, microseconds
from raftlog.exceptions import RaftlogError
from raftlog.log_fields import log_fields

logger = logging.getLogger("raftlog.locks")

RETRY_INTERVAL: Final = 0.2  # seconds after a renewal or release that failed
LONGEST_WAIT: Final = 2.0  # seconds for the answer to one renewal or release
SHORTEST_WAIT: Final = 0.2
ANSWER_GRACE: Final = 1.0  # seconds that a proposal may take beyond its time limit


class Keeper:
    """The locks of this process. Thread-safe. Its thread starts with the first lock."""

    def __init__(self) -> None:
        self._start_over()

    def _start_over(self) -> None:
        """Begin without locks. A forked child does that too, because the locks are its parent's."""
        # Guards every change of the fields below. _renew() and _release() each read `_kept` once without the lock.
        self._changed = threading.Condition()
        # Owner -> the fence, and when to renew it, by clock.monotonic(). Changes: keep(), forget(), _renew(), _main().
        self._kept: dict[str, tuple[Fence, float]] = {}
        # Owner -> when to stop trying to release its claim. Changes: release_later(), _release().
        self._given_up: dict[str, float] = {}
        # None: this process has had no lock yet, or the thread has died. Changes: _wake(), _main().
        self._thread: threading.Thread | None = None
        # Nothing is proposed before this moment, by clock.monotonic(). Changes: _propose(), after a failure.
        self._retry_at = 0.0
        self._pid = os.getpid()

    def _condition(self) -> threading.Condition:
        """The condition of this process. uWSGI forks without running Python's fork hooks."""
        if self._pid != os.getpid():
            self._start_over()
        return self._changed

    def keep(self, fence: Fence) -> None:
        with self._condition():
            # The renewal is due a third of the ttl after the request, however long the answer took.
            due = clock.monotonic() + fence.remaining - fence.ttl * (SURE - 1 / 3)
            self._kept[fence.owner] = (fence, due)
            self._wake()

    def forget(self, fence: Fence) -> None:
        with self._condition():
            self._kept.pop(fence.owner, None)

    def release_later(self, owner: str, seconds: float) -> None:
        """Release a claim in the background. After so many seconds it has expired."""
        with self._condition():
            self._given_up[owner] = clock.monotonic() + seconds
            self._wake()

    def flush(self, timeout: float) -> None:
        """Wait until all given-up claims are released, at most so many seconds: at the end of the process."""
        with self._condition():
            self._changed.wait_for(lambda: not self._given_up, timeout)

    def _wake(self) -> None:
        """Called with _changed held."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._main, name="raftlog-locks", daemon=True)
            self._thread.start()
        self._changed.notify_all()

    def _main(self) -> None:
        """Body of the thread, which alone runs the methods below. If it dies, all locks count as lost."""
        try:
            while True:
                self._notice_losses()
                if due := self._due():
                    self._renew(due)
                self._release()
                self._wait()
        finally:
            with self._changed:
                kept, self._kept, self._thread = self._kept, {}, None
            for fence, _ in kept.values():
                fence.lost("the thread that renews locks has died")

    def _notice_losses(self) -> None:
        with self._changed:
            lost = [fence for fence, _ in self._kept.values() if not fence.is_valid]
        for fence in lost:
            self._lose(fence, "it was not renewed in time")

    def _lose(self, fence: Fence, reason: str) -> None:
        self.forget(fence)
        logger.warning(
            "the lock %r (token %d) is lost: %s. Stop the work under it. If this happens often, raise its ttl",
            fence.name,
            fence.token,
            reason,
            extra=log_fields("lock_lost", about=fence.name, reason=reason),
        )
        try:
            fence.lost(reason)
        except Exception:  # the project's own callback; the other locks go on
            logger.exception(
                "on_lost of the lock %r failed. Mend that function: the work under the lock may still run",
                fence.name,
                extra=log_fields("receiver_failed", about=f"on_lost of {fence.name}"),
            )

    def _due(self) -> dict[str, Fence]:
        """Locks to renew now: owner -> fence. Once one is due, locks that are due soon go into the same entry."""
        with self._changed:
            now = clock.monotonic()
            if now < self._retry_at or all(at > now for _, at in self._kept.values()):
                return {}
            return {owner: fence for owner, (fence, at) in self._kept.items() if at <= now + fence.ttl / 10}

    def _renew(self, due: dict[str, Fence]) -> None:
        sent_at = clock.monotonic()
        ttls = {owner: microseconds(fence.ttl) for owner, fence in due.items()}
        # A missing answer blocks this thread for ANSWER_GRACE longer. Then there must be time left to report a loss.
        left = min(fence.remaining for fence in due.values()) - ANSWER_GRACE
        held = self._propose(commands.renew, min(LONGEST_WAIT, left), ttls=ttls)
        if held is None:
            return
        for owner, fence in due.items():
            if owner in held:
                fence.renewed(sent_at)
                with self._changed:
                    if owner in self._kept:
                        self._kept[owner] = (fence, sent_at + fence.ttl / 3)
            elif owner in self._kept:  # otherwise it was released meanwhile
                self._lose(fence, "it had expired, or was taken away, when it was renewed")

    def _release(self) -> None:
        with self._changed:
            now = clock.monotonic()
            self._given_up = {owner: until for owner, until in self._given_up.items() if until > now}
            owners = sorted(self._given_up)
            if not owners or now < self._retry_at:
                return
        timeout = SHORTEST_WAIT if self._kept else LONGEST_WAIT
        if self._propose(commands.release, timeout, owners=owners) is None:
            return
        with self._changed:
            for owner in owners:
                self._given_up.pop(owner, None)
            self._changed.notify_all()

    def _propose(self, command: Any, timeout: float, **arguments: Any) -> Any:
        """The command's result. None: the proposal has failed, and the next one waits for RETRY_INTERVAL."""
        try:
            return command.with_options(timeout=max(timeout, SHORTEST_WAIT)).propose(**arguments)
        except RaftlogError as error:
            logger.info("%s has failed, and is tried again: %s", command.name, error)
            with self._changed:
                self._retry_at = clock.monotonic() + RETRY_INTERVAL
            return None

    def _wait(self) -> None:
        with self._changed:
            now = clock.monotonic()
            moments = [now + fence.remaining for fence, _ in self._kept.values()]
            moments += [max(at, self._retry_at) for _, at in self._kept.values()]
            if self._given_up:
                moments.append(self._retry_at)
            if not moments or min(moments) > now:
                self._changed.wait(min(moments) - now if moments else None)


keeper = Keeper()
os.register_at_fork(after_in_child=keeper._start_over)
atexit.register(keeper.flush, LONGEST_WAIT)
