"""The workloads that also run on PostgreSQL: each node has a server of its own, which faults strike too."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from raftlog.apply.transactions.table_schema import NODE_LOCAL_TABLES
from raftlog.testing.processes import ProcessCluster
from raftlog.utils import clock
from tests.backends.postgresql import Replica, connect
from tests.server_faults import FaultyServer
from tests.torture import sick_primaries
from tests.torture.fresh_reads import FreshReads
from tests.torture.mixed import Mixed
from tests.torture.nemesis import Strike
from tests.torture.options import Options
from tests.torture.random_commands import RandomCommands
from tests.torture.recorded import Orm
from tests.torture.report import Report
from tests.torture.schedule import COMMON, SERVER_KINDS, SICK_PRIMARY_KINDS, WORKER_FAULTS
from tests.torture.scheduled import Scheduled
from tests.torture.verify import STABLE_WITHIN
from tests.torture.workload import Workload

# A copy of a node's directory would not include its database.
_KINDS: Final = (
    *(name for name in COMMON if name not in ("older_disk", "clone")),
    *(kind.name for kind in SERVER_KINDS),
)
_TABLES: Final = "SELECT tablename FROM pg_tables WHERE schemaname = 'public' AND tablename <> ALL(%s)"


class OnPostgresql(Workload):
    """Gives each node a server."""

    def __init__(self, cluster: ProcessCluster, options: Options) -> None:
        super().__init__(cluster, options)
        self._settings: dict[str, dict[str, Any]] = {}  # by node

    def before_start(self) -> None:
        for node in self.cluster:
            log_file = self.cluster.directory / f"postgresql-{node.node_id}.log"
            server = self.servers[node.node_id] = FaultyServer(log_file)
            settings = self._settings[node.node_id] = server.create_database("torture")
            node.environment["RAFTLOG_TORTURE_POSTGRESQL"] = json.dumps(settings)

    def databases(self) -> dict[str, Path]:
        """Copy the rows to SQLite files, which the checks read and which remain after a violation."""
        files, deadline = super().databases(), clock.monotonic() + STABLE_WITHIN
        while len({_copy(self._settings[name], path) for name, path in files.items()}) > 1:
            if clock.monotonic() > deadline:
                break  # comparing the files reports it
        return files

    def close(self) -> None:
        super().close()
        for server in self.servers.values():
            server.close()


class FreshReadsOnPostgresql(OnPostgresql, FreshReads):
    kinds = (*FreshReads.kinds, "server_killed", "server_paused_leader")
    mutations = (*FreshReads.mutations, "later-statements-skip-wait")


class RandomCommandsOnPostgresql(OnPostgresql, RandomCommands):
    kinds = (*_KINDS, "transfer")


class ScheduledOnPostgresql(OnPostgresql, Scheduled):
    kinds = (*_KINDS, *WORKER_FAULTS, "transfer")


class MixedOnPostgresql(OnPostgresql, Mixed):
    kinds = (*_KINDS, *WORKER_FAULTS, "transfer")


class OrmOnPostgresql(OnPostgresql, Orm):
    """Transactions of plain ORM code on raftlog.backends.postgresql (postgresql_client.py)."""

    kinds = (*_KINDS, *(kind.name for kind in SICK_PRIMARY_KINDS if sick_primaries.is_possible(kind.name)))
    mutations = ()
    client_module = "tests.torture.postgresql_client"

    def __init__(self, cluster: ProcessCluster, options: Options) -> None:
        super().__init__(cluster, options)
        self.sick_primaries: sick_primaries.SickPrimaries = sick_primaries.SickPrimaries(cluster, self.servers)

    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        violations = super().judge(report, databases, strikes)
        checked, report.sick_primaries = sick_primaries.judge(self.sick_primaries.episodes, self.records.calls)
        report.checked["a sick primary is replaced"] = dict(checked.counts)
        return violations + checked.problems("a sick primary is replaced, without flapping")

    def compare_fingerprints(self, databases: dict[str, Path]) -> list[str]:
        found = []
        for name, settings in self._settings.items():
            with closing(Replica(settings, makes_tables=False)) as replica:
                try:
                    replica.assert_fingerprints()
                except AssertionError as table:
                    found.append(f"{name} keeps other fingerprints than its rows have, of {table}")
        return found


WORKLOADS: Final[dict[str, type[Workload]]] = {
    "orm": OrmOnPostgresql,
    "fresh-reads": FreshReadsOnPostgresql,
    "mixed": MixedOnPostgresql,
    "random-commands": RandomCommandsOnPostgresql,
    "scheduled": ScheduledOnPostgresql,
}


def _copy(settings: dict[str, Any], path: Path) -> int:
    """Returns the applied index."""
    path.unlink(missing_ok=True)
    with connect(settings) as source, closing(sqlite3.connect(path)) as target, target:
        source.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        for (table,) in source.execute(_TABLES, [list(NODE_LOCAL_TABLES)]).fetchall():
            rows = source.execute(f"SELECT * FROM {table} AS r ORDER BY r")
            names = [f'"{column.name}"' for column in rows.description or ()]
            target.execute(f"CREATE TABLE {table} ({', '.join(names)})")
            values = ([each if isinstance(each, int | bytes | None) else str(each) for each in row] for row in rows)
            target.executemany(f"INSERT INTO {table} VALUES ({', '.join('?' * len(names))})", values)
        return int(target.execute("SELECT applied_index FROM raftlog_appliedindex").fetchone()[0])
