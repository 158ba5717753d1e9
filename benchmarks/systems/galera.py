"""MariaDB with Galera. A commit waits until every server has received and certified it."""

from __future__ import annotations

import dataclasses
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, Final

from benchmarks.systems.hosts import Hosts, application, as_user, give, run, served
from benchmarks.systems.servers import HOST, Servers, wait_until, what_is_missing
from benchmarks.usage import family_cpu
from raftlog.testing.processes import free_ports

USER: Final = "mysql"
LIBRARY: Final = Path("/usr/lib/galera/libgalera_smm.so")
MAX_CONNECTIONS: Final = 200


class Galera:
    """The servers a, b and c. All of them take writes."""

    def __init__(self, directory: Path, servers: Servers) -> None:
        self._directory = directory
        self._servers = servers
        ports = free_ports(9)
        # Host -> ports for replication, for increments, and for a whole copy of the database.
        self._ports = {host: ports[3 * number : 3 * number + 3] for number, host in enumerate("abc")}

    def begin(self) -> None:
        for host in "abc":
            give(self._directory / host, USER)
            data = f"--datadir={self._directory / host}"
            install = ["/usr/bin/mariadb-install-db", "--no-defaults", data, "--auth-root-authentication-method=normal"]
            run(as_user(USER, [*install, "--skip-test-db"]))
            self._serve(host)
        self._ask("a", "CREATE DATABASE bench CHARACTER SET utf8mb4")

    def application(self, host: str) -> dict[str, str]:
        settings = {"ENGINE": "django.db.backends.mysql", "NAME": "bench", "USER": "root"}
        return application({**settings, "OPTIONS": {"unix_socket": self._socket(host)}})

    def cpu(self) -> float:
        return sum(family_cpu(server.pid) for server in self._servers.processes.values())

    def lose_first(self) -> float:
        """The others notice it by themselves."""
        return self._servers.lose("a")

    def _socket(self, host: str) -> str:
        return str(self._directory / host / "socket")

    def _serve(self, host: str) -> None:
        replication, increments, copies = self._ports[host]
        others = ",".join(f"{HOST}:{ports[0]}" for ports in self._ports.values())
        provider = (
            f"base_port={replication};ist.recv_addr={HOST}:{increments};gmcast.listen_addr=tcp://{HOST}:{replication}"
        )
        options = {
            "datadir": self._directory / host,
            "socket": self._socket(host),
            "max-connections": MAX_CONNECTIONS,
            "binlog-format": "ROW",
            "innodb-autoinc-lock-mode": 2,
            "wsrep-on": "ON",
            "wsrep-provider": LIBRARY,
            "wsrep-provider-options": provider,
            "wsrep-cluster-address": f"gcomm://{others}",
            "wsrep-node-name": host,
            "wsrep-node-address": f"{HOST}:{replication}",
            "wsrep-sst-method": "rsync",
            "wsrep-sst-receive-address": f"{HOST}:{copies}",
        }
        command = ["/usr/sbin/mariadbd", "--no-defaults", "--skip-networking"]
        command += [f"--{name}={value}" for name, value in options.items()]
        if host == "a":
            command.append("--wsrep-new-cluster")
        self._servers.start(host, as_user(USER, command))
        import MySQLdb

        def is_synced() -> bool:
            return self._ask(host, "SHOW STATUS LIKE 'wsrep_local_state_comment'") == "Synced"

        wait_until(is_synced, self._servers, MySQLdb.OperationalError)

    def _ask(self, host: str, statement: str) -> Any:
        """The last column of the first row. None: there is no row."""
        import MySQLdb

        connection = MySQLdb.connect(unix_socket=self._socket(host), user="root")
        try:
            with connection.cursor() as cursor:
                cursor.execute(statement)
                row = cursor.fetchone()
        finally:
            connection.close()
        return row[-1] if row else None


@dataclasses.dataclass(frozen=True)
class MariaDB:
    name: str = "Galera"
    durability: str = "fsync where the application is; the others have received it"

    def missing(self) -> str:
        if not LIBRARY.exists() or what_is_missing(["mariadbd", "rsync"]):
            return "apt install mariadb-server galera-4 rsync"
        return "apt install libmariadb-dev; pip install mysqlclient" if what_is_missing([], ["mysqlclient"]) else ""

    def start(self, directory: Path) -> AbstractContextManager[Hosts]:
        return served(Galera, directory)
