"""Pauses every host again and again, as a CPU limit does: its node, its command workers and its PostgreSQL server."""

import random
import signal
from collections.abc import Mapping
from typing import Final

from raftlog.testing.processes import ProcessCluster
from tests.torture.worker_faults import signal_workers
lazy from tests.postgresql_server import PostgresqlServer

# The shortest and longest seconds. Many pauses exceed SQLite's default election timeout.
PAUSED: Final = (0.1, 1.0)
RUNNING: Final = (0.1, 0.6)


class Throttling:
    """Each host has its own rhythm. For the main thread only."""

    def __init__(self, cluster: ProcessCluster, servers: Mapping[str, PostgresqlServer], rng: random.Random) -> None:
        self._cluster = cluster
        self._servers = servers
        self._rng = rng
        self._switches_at: dict[str, float] = {}  # for each throttled host

    def start(self, name: str, now: float) -> None:
        self._switches_at[name] = now

    def end(self, name: str) -> None:
        del self._switches_at[name]
        self._resume(name)

    def tick(self, now: float) -> None:
        for name in [name for name, at in self._switches_at.items() if at <= now]:
            if self._cluster[name].is_paused:
                self._resume(name)
                self._switches_at[name] = now + self._rng.uniform(*RUNNING)
            else:
                self._pause(name)
                self._switches_at[name] = now + self._rng.uniform(*PAUSED)

    def _pause(self, name: str) -> None:
        self._cluster[name].pause()
        signal_workers(self._cluster[name], signal.SIGSTOP)
        if name in self._servers:
            self._servers[name].pause()

    def _resume(self, name: str) -> None:
        if name in self._servers:
            self._servers[name].resume()
        signal_workers(self._cluster[name], signal.SIGCONT)
        self._cluster[name].resume()
