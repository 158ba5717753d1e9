"""raftlog, from an application process on the leader's host: entries of the log alone, or rows through the ORM."""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import django

from benchmarks.load import one_by_one, run_pipelined
from benchmarks.nodes import leader_of, started
from benchmarks.systems import Put
from raftlog.raft.server.ports import Proposer


@dataclass(frozen=True)
class OnHost:
    """A target that is used from one host of the cluster.

    `environment` is that of the host's node, and `checkout` the directory of another build of raftlog, if any.
    """

    environment: Mapping[str, str]
    checkout: Path | None = None

    def set_up(self) -> None:
        """Call this in a worker process, which has no other settings."""
        os.environ.update(self.environment)
        django.setup()


class LogTarget(OnHost):
    """A target for which each put appends an entry that no database applies."""

    def _proposer(self) -> Proposer:
        self.set_up()
        from raftlog.node.local_proposer import local_proposer

        return local_proposer()

    def connect(self) -> Put:
        propose = one_by_one(self._proposer(), 100)
        return lambda key, value: propose()

    def pipeline(self, seconds: float, size: int) -> int:
        return run_pipelined(self._proposer(), seconds, size).count


class OrmTarget(OnHost):
    """A target for which each put creates a row through the ORM."""

    def connect(self) -> Put:
        self.set_up()
        from benchmarks.site.models import Item

        return lambda key, value: Item.objects.create(name=value.decode())


TARGETS = {"log": LogTarget, "database": OrmTarget}


@contextmanager
def start(machine: Literal["log", "database"], directory: Path, checkout: Path | None = None) -> Iterator[OnHost]:
    with started(directory, 3, machine, checkout) as cluster:
        yield TARGETS[machine](cluster[leader_of(cluster)].environment, checkout)
