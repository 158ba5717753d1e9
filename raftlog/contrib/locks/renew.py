"""One thread per process renews its locks, detects lost ones and retries failed releases."""

import atexit
import logging
import threading
from functools import partial
from typing import Any, Final

from django.db import connections

from raftlog.contrib.locks import commands
from raftlog.contrib.locks.lease import SURE, Lease, microseconds
from raftlog.exceptions import RaftlogError
from raftlog.utils import clock, forks
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.locks")

RETRY_INTERVAL: Final = 0.2  # seconds after a renewal or release that failed
USUAL_WAIT: Final = 2.0  # seconds for the answer to one renewal or release
LONGEST_WAIT: Final = 8.0  # a lock that is acquired meanwhile is not renewed for that long
SHORTEST_WAIT: Final = 0.2
ANSWER_GRACE: Final = 1.0  # seconds that a proposal may take beyond its timeout


class Renewer:
    """Renews the locks of this process, and releases abandoned claims, in a thread that starts with the first lock.

    Thread-safe.
    """

    def __init__(self) -> None:
        self._start_over()

    def _start_over(self) -> None:
        """Start without locks. A forked child does this too, because the locks belong to its parent."""
        # Guards every change of the fields below. _renew() and _release() each read `_kept` once without the lock.
        self._changed = threading.Condition()
        # Owner -> the lease and when to renew it, by clock.monotonic().
        self._kept: dict[str, tuple[Lease, float]] = {}
        # Owner -> when to stop trying to release that owner's claim.
        self._given_up: dict[str, float] = {}
        # None until the first lock, and again if the thread has died.
        self._thread: threading.Thread | None = None
        # After a failure, nothing is proposed before this time, by clock.monotonic().
        self._retry_at = 0.0
        self._is_stopping = False

    def _condition(self) -> threading.Condition:
        """Return the condition, after checking for a fork, because uWSGI forks without running Python's hooks."""
        forks.notice()
        return self._changed

    def keep(self, lease: Lease) -> None:
        with self._condition():
            # The renewal is due a third of the ttl after the request, however long the answer took.
            due = clock.monotonic() + lease.remaining - lease.ttl * (SURE - 1 / 3)
            self._kept[lease.owner] = (lease, due)
            self._wake()

    def forget(self, owner: str) -> None:
        with self._condition():
            self._kept.pop(owner, None)

    def release_later(self, owner: str, seconds: float) -> None:
        """Release a claim in the background, trying for the `seconds` until the claim expires anyway."""
        with self._condition():
            self._given_up[owner] = clock.monotonic() + seconds
            self._wake()

    def queue_releases(self) -> None:
        """Propose a release of the abandoned claims before this process exits, with a longer timeout than flush() has.

        During a migration, a request for a lock waits on the leader, and still runs after its sender has exited. Unless
        a release waits behind that request, the lock goes to the dead process for its whole ttl.
        """
        with self._condition():
            if self._given_up:
                timeout = max(self._given_up.values()) - clock.monotonic()
                release = partial(self._propose, commands.release, timeout, owners=sorted(self._given_up))
                threading.Thread(target=release, name="raftlog-locks-release", daemon=True).start()

    def flush(self, timeout: float) -> None:
        """Wait up to `timeout` seconds until all abandoned claims are released. Called when the process exits."""
        with self._condition():
            self._changed.wait_for(lambda: not self._given_up, timeout)

    def stop(self) -> None:
        """Forget all claims without releasing them, and wait for the thread to end. This is for tests."""
        with self._condition():
            thread, self._kept, self._given_up = self._thread, {}, {}
            self._is_stopping = True
            self._changed.notify_all()
        if thread is not None:
            thread.join()
        with self._changed:
            self._is_stopping, self._retry_at = False, 0.0

    def _wake(self) -> None:
        """Wake the thread, starting it if necessary. The caller must hold `_changed`."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._main, name="raftlog-locks", daemon=True)
            self._thread.start()
        self._changed.notify_all()

    def _main(self) -> None:
        """Renew and release locks until the renewer is stopped. If this thread dies, all locks count as lost."""
        try:
            while not self._is_stopping:
                self._notice_losses()
                if due := self._due():
                    self._renew(due)
                self._release()
                self._wait()
        finally:
            with self._changed:
                kept, self._kept, self._thread = self._kept, {}, None
            for lease, _ in kept.values():
                lease.lost("the thread that renews locks has died")
            connections.close_all()

    def _notice_losses(self) -> None:
        with self._changed:
            lost = [lease for lease, _ in self._kept.values() if not lease.is_valid]
        for lease in lost:
            self._lose(lease, "it was not renewed in time")

    def _lose(self, lease: Lease, reason: str) -> None:
        self.forget(lease.owner)
        logger.warning(
            "the lock %r (token %d) is lost: %s. Stop the work that it protects. If this happens often, raise its ttl",
            lease.name,
            lease.token,
            reason,
            extra=log_fields("lock_lost", about=lease.name, reason=reason),
        )
        try:
            lease.lost(reason)
        except Exception:  # an error in the project's callback must not affect the other locks
            logger.exception(
                "on_lost of the lock %r failed, so the work that the lock protected may still be running",
                lease.name,
                extra=log_fields("receiver_failed", about=f"on_lost of {lease.name}"),
            )

    def _due(self) -> dict[str, Lease]:
        """Return the leases to renew now, by owner. Once one is due, the ones that are due soon share that entry."""
        with self._changed:
            now = clock.monotonic()
            if now < self._retry_at or all(at > now for _, at in self._kept.values()):
                return {}
            return {owner: lease for owner, (lease, at) in self._kept.items() if at <= now + lease.ttl / 10}

    def _renew(self, due: dict[str, Lease]) -> None:
        sent_at = clock.monotonic()
        ttls = {owner: microseconds(lease.ttl) for owner, lease in due.items()}
        # A missing answer blocks this thread for another ANSWER_GRACE, which must still leave time to report a loss.
        with self._changed:
            left = min((lease.remaining for lease, _ in self._kept.values()), default=0.0) - ANSWER_GRACE
        # A call is not started after its timeout, so short attempts would all fail while the worker waits for writers.
        timeout = max(min(left / 2, LONGEST_WAIT), min(USUAL_WAIT, left))
        held = self._propose(commands.renew, timeout, ttls=ttls)
        if held is None:
            return
        for owner, lease in due.items():
            if owner in held:
                lease.renewed(sent_at)
                with self._changed:
                    if owner in self._kept:
                        self._kept[owner] = (lease, sent_at + lease.ttl / 3)
            elif owner in self._kept:  # otherwise the lock was released meanwhile
                self._lose(lease, "it had expired or been revoked when it was renewed")

    def _release(self) -> None:
        with self._changed:
            now = clock.monotonic()
            self._given_up = {owner: until for owner, until in self._given_up.items() if until > now}
            owners = sorted(self._given_up)
            if not owners or now < self._retry_at:
                return
            timeout = min([USUAL_WAIT, *(renew_at - now for _, renew_at in self._kept.values())])
        if self._propose(commands.release, timeout, owners=owners) is None:
            return
        with self._changed:
            for owner in owners:
                self._given_up.pop(owner, None)
            self._changed.notify_all()

    def _propose(self, command: Any, timeout: float, **arguments: Any) -> Any:
        """Return the command's result. If the proposal fails, return None and delay the next by RETRY_INTERVAL.

        The delay counts from the start, so that a renewal is always in the queue when a slow command ends.
        """
        sent_at = clock.monotonic()
        try:
            return command.using(timeout=max(timeout, SHORTEST_WAIT)).propose(**arguments)
        except RaftlogError as error:
            logger.info("%s failed and will be retried: %s", command.name, error)
            with self._changed:
                self._retry_at = sent_at + RETRY_INTERVAL
            return None

    def _wait(self) -> None:
        with self._changed:
            if self._is_stopping:
                return
            now = clock.monotonic()
            moments = [now + lease.remaining for lease, _ in self._kept.values()]
            moments += [max(at, self._retry_at) for _, at in self._kept.values()]
            if self._given_up:
                moments.append(self._retry_at)
            if not moments or min(moments) > now:
                self._changed.wait(min(moments) - now if moments else None)


renewer = Renewer()
forks.in_child(renewer._start_over)
atexit.register(renewer.flush, USUAL_WAIT)
