"""Lets the work of this host's other processes finish before the node stops (rule: graceful shutdown)."""

import logging
import os
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from raftlog.client.open_work import is_locked
from raftlog.conf import Settings
from raftlog.raft.log.markers import EARLIER_TRANSACTIONS, OPEN_WORK, REQUESTS, STOPPING, TRANSACTIONS, mark
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

POLL_INTERVAL: Final = 0.02  # seconds
# Seconds after the end of the work that was open at first, in which further work is still waited for. A web server
# that stops also serves the requests that it has queued. One that keeps running may never be idle.
LATE_WORK: Final = 1.0
DESCRIPTIONS: Final = {
    REQUESTS: "requests",
    TRANSACTIONS: "transactions",
    EARLIER_TRANSACTIONS: "transactions",
    OPEN_WORK: "locks or delay_shutdown() blocks",
}


class GracefulShutdown:
    """Waits for this host's open work before the node stops.

    `is_cancelled` returns whether to stop waiting. Monitor: takes it.
    """

    def __init__(self, settings: Settings, state: ConsensusState, is_cancelled: Callable[[], bool]) -> None:
        self._settings = settings
        self._state = state
        self._is_cancelled = is_cancelled
        self._began_at = clock.monotonic()
        self._has_logged = False

    def wait(self) -> None:
        """Block for at most SHUTDOWN_TIMEOUT, and not at all if the host is idle."""
        try:
            had_work = self._wait_for_open_work()
            late_until = clock.monotonic() + LATE_WORK
            while had_work and clock.monotonic() < late_until:
                had_work = self._wait_for_open_work()
        finally:
            with suppress(OSError):
                (self._settings.data_dir / STOPPING).unlink()

    def _wait_for_open_work(self) -> bool:
        """Return True if there was work, and it has finished."""
        had_work, timeout = False, self._settings.shutdown_timeout
        with closing(_WorkSoFar(self._settings.data_dir, self._state)) as work:
            while unfinished := work.unfinished():
                waited = clock.monotonic() - self._began_at
                if waited >= timeout or self._is_cancelled():
                    self._log_unfinished(unfinished, waited)
                    return False
                if waited >= timeout / 2:  # streams of server-sent events do not finish by themselves
                    mark(self._settings.data_dir, STOPPING)
                self._log_wait(unfinished)
                had_work = True
                clock.sleep(POLL_INTERVAL)
        return had_work

    def _log_wait(self, unfinished: str) -> None:
        if not self._has_logged:
            self._has_logged = True
            node_id, timeout = self._settings.node_id, self._settings.shutdown_timeout
            fields = log_fields("shutdown_delayed", node=node_id, about=unfinished, seconds=timeout)
            logger.info("%s waits up to %g s for open %s before it stops", node_id, timeout, unfinished, extra=fields)

    def _log_unfinished(self, unfinished: str, waited: float) -> None:
        logger.warning(
            "%s stops after %.0f s despite open %s, which may fail unless the node restarts. "
            "Stop the application first, or raise RAFTLOG['SHUTDOWN_TIMEOUT'] (%g s)",
            self._settings.node_id,
            waited,
            unfinished,
            self._settings.shutdown_timeout,
            extra=log_fields("work_unfinished", node=self._settings.node_id, about=unfinished, seconds=waited),
        )


class _WorkSoFar:
    """The work that is open when this object is created. Each marker is replaced, so later work locks another file."""

    def __init__(self, data_dir: Path, state: ConsensusState) -> None:
        self._state = state
        self._writes = self._pending_writes()
        self._descriptors: dict[str, int] = {}  # by marker
        for marker in DESCRIPTIONS:
            with suppress(OSError):  # on a full disk the marker stays, and later work counts too
                self._descriptors[marker] = os.open(data_dir / marker, os.O_RDONLY)
                new_path = data_dir / f"{marker}.new"
                new_path.touch()
                new_path.rename(data_dir / marker)

    def unfinished(self) -> str:
        """Describe what is still open, or return ""."""
        kinds = [DESCRIPTIONS[marker] for marker, descriptor in self._descriptors.items() if is_locked(descriptor)]
        if self._writes & self._pending_writes():
            kinds.append("writes")
        return " and ".join(dict.fromkeys(kinds))

    def _pending_writes(self) -> set[bytes]:
        """Return the keys of commands and single statements, which lock no marker. None can finish without a leader."""
        state = self._state
        with state.monitor:
            return {*state.proposals.waiters, *state.coordinator.claims.open} if state.raft.leader_id else set()

    def close(self) -> None:
        for descriptor in self._descriptors.values():
            os.close(descriptor)
