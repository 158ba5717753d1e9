"""raftlog itself: entries of the log alone, and rows through the ORM."""

from __future__ import annotations

import dataclasses
import hashlib
import json
import os
import queue
import threading
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any, Literal

from benchmarks.load import TIMEOUT, check_applied, run_pipelined
from benchmarks.nodes import started
from benchmarks.systems import Client, System
from raftlog.consensus.entries import COMMAND, client_payload
from raftlog.exceptions import RaftlogError
from raftlog.runtime.ports import Outcome, Proposer
from raftlog.testing.processes import NodeProcess, ProcessCluster

BATCH_BYTES = 256 << 10  # of the proposals in one call of a pipeline
WINDOW_BYTES = 16 << 20  # of the unanswered proposals of a pipeline
WINDOW = 8192  # unanswered proposals of a pipeline, if their values are small

_setting_up = threading.Lock()


@dataclasses.dataclass(frozen=True)
class RaftlogTarget:
    """An application process beside a node. `environment` is that of the node."""

    environment: Mapping[str, str]

    def connect(self) -> Client:
        return LogClient(self.proposer())

    def pipeline(self, seconds: float, size: int, key: str) -> int:
        batch = max(1, min(256, BATCH_BYTES // size))
        window = max(batch, min(WINDOW, WINDOW_BYTES // size))
        return run_pipelined(self.proposer(), seconds, size, window=window, batch=batch).count

    def proposer(self) -> Proposer:
        self.set_up()
        from raftlog.node.local_proposer import local_proposer

        return local_proposer()

    def set_up(self) -> None:
        """Set up Django with the environment of the node. Raises RuntimeError if this process has other settings."""
        import django
        from django.conf import settings

        with _setting_up:
            os.environ.update(self.environment)
            if json.loads(self.environment["RAFTLOG_OPTIONS"]) != settings.RAFTLOG:
                raise RuntimeError("this process is already configured: connect from a separate process")
            django.setup()


class LogClient:
    """Puts entries into a log that no database applies. A get asks for a safe index, because there are no values."""

    def __init__(self, proposer: Proposer) -> None:
        self._proposer = proposer
        self._session = os.urandom(16)
        self._sequence = 0
        self._answers: queue.SimpleQueue[list[Outcome]] = queue.SimpleQueue()
        self._indexes: queue.SimpleQueue[tuple[int, str]] = queue.SimpleQueue()

    def put(self, key: str, value: bytes) -> None:
        self._sequence += 1
        payload = client_payload(COMMAND, self._session, self._sequence, 0, key.encode() + value)
        self._proposer.propose([payload], TIMEOUT, self._answers.put)
        check_applied(self._answers.get())

    def get(self, key: str) -> bytes | None:
        self._proposer.read(TIMEOUT, lambda index, reason: self._indexes.put((index, reason)))
        index, reason = self._indexes.get()
        if not index:
            raise RaftlogError(f"no linearizable read: {reason}")
        return None

    def close(self) -> None:
        """Does nothing: all threads of the process share the connection to the node."""


class DjangoClient:
    """Base of clients that use the ORM. A subclass has put(), get() or both."""

    def put(self, key: str, value: bytes) -> None:
        raise NotImplementedError

    def get(self, key: str) -> bytes | None:
        raise NotImplementedError

    def close(self) -> None:
        from django.db import connection

        connection.close()


@dataclasses.dataclass(frozen=True)
class OrmTarget(RaftlogTarget):
    def connect(self) -> Client:
        self.set_up()
        return OrmClient()


class OrmClient(DjangoClient):
    """A key is a row. A put is one upsert in a transaction of its own."""

    def __init__(self) -> None:
        from benchmarks.site.models import Row

        self._make: Any = Row

    def put(self, key: str, value: bytes) -> None:
        row = self._make(id=row_id(key), value=value.decode("latin-1"))
        self._make.objects.bulk_create([row], update_conflicts=True, unique_fields=["id"], update_fields=["value"])

    def get(self, key: str) -> bytes | None:
        from raftlog import linearizable

        with linearizable():
            found = self._make.objects.filter(pk=row_id(key)).values_list("value", flat=True).first()
        return None if found is None else found.encode("latin-1")


def row_id(key: str) -> int:
    return int.from_bytes(hashlib.blake2b(key.encode(), digest_size=7).digest(), "big")


@dataclasses.dataclass(frozen=True)
class CommandTarget(RaftlogTarget):
    """Each put is a command that writes `rows` rows."""

    rows: int = 1

    def connect(self) -> Client:
        self.set_up()
        return CommandClient(self.rows)


class CommandClient(DjangoClient):
    def __init__(self, rows: int) -> None:
        self._rows = rows

    def put(self, key: str, value: bytes) -> None:
        from benchmarks.site.commands import write_row, write_rows

        if self._rows == 1:
            write_row.propose(value=value.decode("latin-1"))
        else:
            write_rows.propose(value=value.decode("latin-1"), count=self._rows)


@dataclasses.dataclass(frozen=True)
class Raftlog:
    name: str
    machine: Literal["log", "database"]
    durability: str

    def versions(self) -> dict[str, str]:
        return {}

    def missing(self) -> str:
        return ""

    @contextmanager
    def start(self, directory: Path, nodes: int) -> Iterator[RaftlogTarget]:
        with self.cluster(directory, nodes) as cluster:
            yield self.target(cluster[cluster.wait_for_leader(60)])

    def cluster(self, directory: Path, nodes: int) -> AbstractContextManager[ProcessCluster]:
        return started(directory, nodes, self.machine)

    def target(self, node: NodeProcess) -> RaftlogTarget:
        """An application process beside this node."""
        return (RaftlogTarget if self.machine == "log" else OrmTarget)(node.environment)


LOG = Raftlog("raftlog", "log", "fsync on a majority")
ORM = Raftlog("raftlog, through the ORM", "database", "fsync on a majority, and applied to the local database")
SYSTEMS: list[System] = [LOG, ORM]
