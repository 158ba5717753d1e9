"""What the clients of a torture run do, and how the result is judged."""

from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any, ClassVar, Final

from raftlog.testing.processes import ProcessCluster
from tests.torture.clients import Clients, Launch
from tests.torture.nemesis import Strike
from tests.torture.options import Options
from tests.torture.report import Report
from tests.torture.schedule import ALL_HOST_FAULTS
from tests.torture.torture_site.mutations import MUTATIONS
from tests.torture.worker_threads import ACKNOWLEDGED
lazy from tests.postgresql_server import PostgresqlServer
lazy from tests.torture.sick_primaries import SickPrimaries

SETUP_TIMEOUT: Final = 120.0  # seconds


class Workload(ABC):
    """The first line of a subclass's docstring is its help text. Only the main thread calls these methods."""

    settings_module: ClassVar[str] = "tests.torture.torture_site.settings"
    settings: ClassVar[dict[str, Any]] = {}  # further keys of RAFTLOG
    kinds: ClassVar[tuple[str, ...]]  # the faults that its clients and checks allow for
    optional_kinds: ClassVar[tuple[str, ...]] = ALL_HOST_FAULTS  # further ones, which strike only if they are asked for
    fault_seconds: ClassVar[float] = 0.0  # how long each fault lasts; 0 for a few seconds, at random
    mutations: ClassVar[tuple[str, ...]] = ()  # planted bugs that it must find

    def __init__(self, cluster: ProcessCluster, options: Options) -> None:
        self.cluster, self.options = cluster, options
        self.directory = cluster.directory / "clients"
        self.clients = Clients(self.directory, self.count_clients(), self.launch)  # faults may strike these
        self.servers: dict[str, PostgresqlServer] = {}  # and these, by node
        self.sick_primaries: SickPrimaries | None = None  # causes the faults of servers that keep running
        for node in cluster:
            if options.mutation in MUTATIONS:
                node.environment["RAFTLOG_TORTURE_MUTATION"] = options.mutation

    def count_clients(self) -> int:
        return self.options.clients

    @abstractmethod
    def launch(self, name: str, slot: int) -> Launch:
        """Describe a new client process. One that replaces another has a new name and the same slot."""

    def before_start(self) -> None:
        """Called before the nodes start."""
        return

    def start(self) -> None:
        """Called once there is a leader. Creates the tables and starts the clients."""
        self.prepare("")
        self.clients.start()

    def prepare(self, code: str) -> None:
        """Create the tables, and run the code on one host."""
        migrate = "from django.core.management import call_command\ncall_command('migrate', run_syncdb=True)\n"
        self.cluster.running[0].manage("shell", "--no-imports", "--command", migrate + code, timeout=SETUP_TIMEOUT)
        self.cluster.wait_all_applied(SETUP_TIMEOUT)

    def poll(self) -> None:
        """Called several times a second while faults strike."""
        return

    def progress(self) -> str:
        return f"{self.clients.started} client processes"

    def last_acknowledged(self) -> float:
        """When the cluster last acknowledged a client's write, by raftlog.utils.clock, or 0."""
        path = self.directory / ACKNOWLEDGED
        return float(path.read_text() or 0) if path.exists() else 0.0

    def is_finished(self) -> bool:
        """Faults continue past the run's time until this is true."""
        return True

    def stop(self) -> list[str]:
        """Called after all faults have ended. Lets the clients finish, and returns violations."""
        return self.clients.stop()

    def databases(self) -> dict[str, Path]:
        """The SQLite file with each node's rows at the end."""
        return {node.node_id: node.database for node in self.cluster}

    @abstractmethod
    def judge(self, report: Report, databases: dict[str, Path], strikes: list[Strike]) -> list[str]:
        """Fill in the report, and return violations."""

    def close(self) -> None:
        """End all processes, and remove what lies outside the run's directory."""
        self.clients.close()
