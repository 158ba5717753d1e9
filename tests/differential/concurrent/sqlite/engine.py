"""opened() provides run.Engine for SQLite. One cluster serves all programs."""

import shutil
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

from raftlog.testing.cluster.cluster import RaftCluster
from raftlog.testing.cluster.databases import redirected, temporary_directory
from tests.differential.concurrent.client import WAIT_TIMEOUT
from tests.differential.concurrent.play import Record
from tests.differential.concurrent.run import Choices
from tests.differential.concurrent.sqlite import schema
from tests.differential.concurrent.sqlite.hosts import Hosts, catch_up, lagging
from tests.differential.concurrent.sqlite.program import program
from tests.differential.concurrent.sqlite.stock import Stock

ELECTION_TIMEOUT: Final = 2.0  # seconds; long, because the machine may be busy


class Sqlite:
    program = staticmethod(program)

    def __init__(self, cluster: RaftCluster, template: Path) -> None:
        self._cluster = cluster
        self._template = template

    @contextmanager
    def raftlog(self) -> Iterator[Hosts]:
        schema.reset()
        catch_up(self._cluster)
        side = Hosts(self._cluster)
        try:
            with lagging():
                yield side
        finally:
            side.check_leader()

    @contextmanager
    def stock(self, choices: Choices, timed: Sequence[Record]) -> Iterator[Stock]:
        with temporary_directory() as directory:
            path = shutil.copyfile(self._template, directory / "stock.sqlite3")
            with closing(Stock(path, choices, timed)) as side:
                yield side


@contextmanager
def opened() -> Iterator[Sqlite]:
    with temporary_directory() as directory:
        template = directory / "template.sqlite3"
        with redirected("default", template):
            schema.create()
            schema.reset()
        with RaftCluster(3, timeout=WAIT_TIMEOUT, election_timeout=ELECTION_TIMEOUT) as cluster:
            schema.create()
            yield Sqlite(cluster, template)
