"""The systems that serve the site, each on the hosts a, b and c. Host a has the leader or the primary.

Only the links that would cross hosts are delayed (network.py): those between raftlog's nodes and between Galera's
servers, PostgreSQL's WAL streams, and the connections from an application to another host's PostgreSQL server.
"""

import importlib.util
import json
import os
import shutil
import socket
import sqlite3
import sys
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Iterable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, Final

from benchmarks.output import tell
from benchmarks.processes import Processes
from benchmarks.turns import ROOT, checkout_of
from benchmarks.whole_site.network import FAR, NEAR, Network
from raftlog.testing.processes import free_ports

HOSTS: Final = "abc"
GALERA: Final = Path("/usr/lib/galera/libgalera_smm.so")
RAFTLOG_WORDS: Final = {"raftlog", "sqlite", "pg", "retry", "noleases"}


def _as_user(user: str, command: list[Any]) -> list[Any]:
    """Return the command, changed to run as `user` if this process is root, because database servers refuse root."""
    prefix = ["setpriv", f"--reuid={user}", f"--regid={user}", "--init-groups", "--pdeathsig=KILL"]
    return command if os.geteuid() else [*prefix, *command]


def _options(values: dict[str, Any]) -> list[str]:
    return [f"--{name}={value}" for name, value in values.items()]


class System(ABC):
    """One system. Its processes are named ROLE-HOST, and the parent of their directory lasts for the whole run."""

    network: Network  # started_systems() sets it

    def __init__(self, processes: Processes, name: str, settings_module: str) -> None:
        self._settings_module = settings_module
        self.processes, self.directory = processes, processes.directory
        self.all_ports = free_ports(6)
        self.ports = dict(zip(HOSTS, self.all_ports[:3], strict=True))  # of the database servers
        self.node_ports = dict(zip(HOSTS, self.all_ports[3:], strict=True))
        name, _, self.checkout = name.partition("@")
        self.words = set(name.split("-"))

    @abstractmethod
    def missing(self) -> str:
        """Return what must be installed first, or an empty string."""

    @abstractmethod
    def start(self) -> None:
        """Start the servers, and wait until they are ready."""

    @abstractmethod
    def database(self, host: str) -> dict[str, Any]:
        """Return the host's entry of DATABASES."""

    def settings(self, host: str) -> dict[str, Any]:
        return {"database": self.database(host), "raftlog": None, "middleware": []}

    def environment(self, host: str) -> dict[str, str]:
        """Return the environment of the host's Django processes, which start much faster with cached bytecode."""
        return {
            **os.environ,
            "STORE_SETTINGS": json.dumps(self.settings(host)),
            "DJANGO_SETTINGS_MODULE": self._settings_module,
            "PYTHONPATH": str(ROOT),
            "PYTHONDONTWRITEBYTECODE": "",
        }

    def analyze(self) -> None:  # noqa: B027
        """Update the planner's statistics after the tables have been filled."""

    def vacuum(self, table: str) -> None:  # noqa: B027
        """Do autovacuum's work on a table now, so that it does not fall into a measurement."""

    def compare_hosts(self) -> None:  # noqa: B027
        """Raise ProcessFailed if the system reports that its hosts have different rows."""

    def trouble(self) -> str:
        """Return why the measurements so far are not valid, or an empty string."""
        return ""

    def _new_directory(self, name: str, user: str) -> Path:
        path = self.directory / name
        path.mkdir(mode=0o700)
        if not os.geteuid():
            shutil.chown(path, user)
        return path


class WithPostgreSQL(System):
    """A system that can run a PostgreSQL server on each host."""

    programs = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name), default=None)

    def missing(self) -> str:
        has_server = self.programs is not None and (self.programs / "initdb").exists()
        return "" if has_server and importlib.util.find_spec("psycopg") else "PostgreSQL's server and psycopg"

    def create(self, host: str) -> None:
        empty = self.directory.parent / "empty-postgresql"
        if not empty.exists():
            made = self._new_directory("empty", "postgres")
            options = ["-D", made, "-U", "postgres", "--auth=trust", "-E", "UTF8", "--no-locale", "--no-sync"]
            self.processes.run(_as_user("postgres", [f"{self.programs}/initdb", *options]))
            with (made / "pg_hba.conf").open("a") as file:
                file.write("host all all 127.0.0.0/8 trust\nhost replication all 127.0.0.0/8 trust\n")
            made.rename(empty)
        self.processes.run(["cp", "-a", empty, host])

    def serve(self, host: str, **settings: str) -> None:
        sockets = self._new_directory(f"socket-{host}", "postgres")
        common = {"port": self.ports[host], "unix_socket_directories": sockets, "max_connections": 200}
        options = _options({**common, "listen_addresses": "", **settings})
        command = [f"{self.programs}/postgres", "-D", self.directory / host, *options]
        self.processes.start(f"postgres-{host}", _as_user("postgres", command))
        self.processes.wait_until(lambda: self.sql(host, "SELECT 1"), f"PostgreSQL on {host} answers")

    def local(self, host: str) -> dict[str, Any]:
        sockets = str(self.directory / f"socket-{host}")
        return {"NAME": "postgres", "USER": "postgres", "HOST": sockets, "PORT": self.ports[host]}

    def vacuum(self, table: str) -> None:
        for host in HOSTS:
            if f"postgres-{host}" in self.processes.running and not self.sql(host, "SELECT pg_is_in_recovery()"):
                self.sql(host, f"VACUUM ANALYZE {table}")

    def sql(self, host: str, statement: str) -> Any:
        import psycopg

        local = self.local(host)
        with psycopg.connect(host=local["HOST"], port=local["PORT"], user="postgres", autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall()[0][0] if cursor.description else None


class Standbys(WithPostgreSQL):
    """A PostgreSQL primary with two standbys.

    The primary runs all statements. A commit waits for the disk of one of two standbys.
    """

    def start(self) -> None:
        self.create("a")
        self.serve("a", listen_addresses=NEAR, synchronous_standby_names="ANY 1 (b, c)")
        for host in "bc":
            self.create(host)
            (self.directory / host / "standby.signal").touch()
            primary = f"host={FAR} port={self.ports['a']} user=postgres application_name={host}"
            self.serve(host, primary_conninfo=primary)
        quorum = f"SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum' AND client_addr = '{FAR}'"
        self.processes.wait_until(lambda: self.sql("a", quorum) == 2, "both standbys follow")

    def database(self, host: str) -> dict[str, Any]:
        return {"ENGINE": "django.db.backends.postgresql", **self.local("a"), **({} if host == "a" else {"HOST": FAR})}

    def analyze(self) -> None:
        self.sql("a", "ANALYZE")


class SingleServer(WithPostgreSQL):
    """All applications use one server, which replicates nothing."""

    def start(self) -> None:
        self.create("a")
        self.serve("a")

    def database(self, host: str) -> dict[str, Any]:
        return {"ENGINE": "django.db.backends.postgresql", **self.local("a")}

    def analyze(self) -> None:
        self.sql("a", "ANALYZE")


class StockSQLite(System):
    """All applications share one file on one host, which is the limit for writers that take turns."""

    def missing(self) -> str:
        return ""

    def start(self) -> None:
        with closing(sqlite3.connect(self.database("a")["NAME"])) as connection:
            connection.execute("PRAGMA journal_mode = WAL")

    def database(self, host: str) -> dict[str, Any]:
        options = {"transaction_mode": "IMMEDIATE", "timeout": 20}
        return {"ENGINE": "django.db.backends.sqlite3", "NAME": str(self.directory / "db.sqlite3"), "OPTIONS": options}


class Raftlog(WithPostgreSQL):
    """Each host has its own node and database."""

    def missing(self) -> str:
        return super().missing() if "pg" in self.words else ""

    def start(self) -> None:
        if self.checkout:  # Python looks in the working directory first
            checkout = checkout_of(self.checkout, self.directory / "checkout")
            (self.directory / "raftlog").symlink_to(checkout / "raftlog")
        for host in HOSTS if "pg" in self.words else ():
            self.create(host)
            self.serve(host, listen_addresses=NEAR, max_prepared_transactions="200")
        for host in HOSTS:
            command = [sys.executable, "-m", "django", "raft", "run"]
            self.processes.start(f"node-{host}", command, env=self.environment(host))
        self.processes.wait_until(self._all_listen, "the nodes listen")
        self.processes.wait_until(self._make_leader, "a leads")
        self.processes.wait_until(lambda: not self.trouble(), "a has taken over")

    def _all_listen(self) -> bool:
        for port in self.node_ports.values():
            socket.create_connection((NEAR, port)).close()
        return True

    def _make_leader(self) -> bool:
        if (leader := self._status()["leader_id"]) and leader != "a":
            self._raft("transfer", "a")
        return bool(leader)

    def _raft(self, *arguments: str) -> str:
        return self.processes.run([sys.executable, "-m", "django", "raft", *arguments], env=self.environment("a"))

    def _status(self) -> Any:
        """Return the cluster's status from the system's own build, whose messages may differ from this one's."""
        return json.loads(self._raft("status", "--json", "--timeout", "10"))

    def compare_hosts(self) -> None:
        self._raft("check-replicas")

    def trouble(self) -> str:
        status = self._status()
        if status["leader_id"] != "a":
            return "the leader has changed"
        is_primary = "pg" not in self.words or (status["primary"] or {}).get("node_id") == "a"
        return "" if is_primary else "the primary has changed"

    def settings(self, host: str) -> dict[str, Any]:
        raftlog = {
            "NODE_ID": host,
            "MEMBERS": {name: f"ws://{FAR}:{port}" for name, port in self.node_ports.items()},
            "BIND": f"{NEAR}:{self.node_ports[host]}",
            "DATA_DIR": str(self.directory / f"raft-{host}"),
            "SECRET_KEYS": ["a key for this benchmark only, long enough to be one"],
            "PROPOSAL_TIMEOUT": 30.0,
        }
        if "noleases" in self.words:
            raftlog["LEASES"] = False
        if "pg" in self.words:
            raftlog["PUBLISHED_CONNECTION"] = f"host={FAR}"
        else:
            raftlog["ELECTION_TIMEOUT"] = 3.0  # the load starves the nodes of CPU time
        middleware = ["raftlog.middleware.RetryConflictsMiddleware"] if "retry" in self.words else []
        return {"database": self.database(host), "raftlog": raftlog, "middleware": middleware}

    def database(self, host: str) -> dict[str, Any]:
        options: dict[str, Any] = {}
        if "pg" in self.words:
            return {"ENGINE": "raftlog.backends.postgresql", **self.local(host)}
        if "retry" not in self.words:  # as docs/howto/transactions.md advises
            options |= {"transaction_mode": "IMMEDIATE", "timeout": 20}
        path = str(self.directory / f"{host}.sqlite3")
        return {"ENGINE": "raftlog.backends.sqlite3", "NAME": path, "OPTIONS": options}

    def analyze(self) -> None:
        for host in HOSTS if "pg" in self.words else ():
            self.sql(host, "ANALYZE")


class Galera(System):
    """Each application uses its host's MariaDB. A commit is synced there, and the others have received it."""

    def missing(self) -> str:
        has_all = GALERA.exists() and shutil.which("rsync") and importlib.util.find_spec("MySQLdb")
        return "" if has_all else "mariadb-server, galera-4, rsync and mysqlclient"

    def start(self) -> None:
        empty = self.directory.parent / "empty-mariadb"
        if not empty.exists():
            made = self._new_directory("empty", "mysql")
            options = ["--no-defaults", f"--datadir={made}", "--auth-root-authentication-method=normal"]
            self.processes.run(_as_user("mysql", ["mariadb-install-db", *options, "--skip-test-db"]))
            made.rename(empty)
        for host in HOSTS:
            self.processes.run(["cp", "-a", empty, host])
            self._serve(host, *free_ports(2))
        self.sql("a", "CREATE DATABASE site CHARACTER SET utf8mb4")

    def _serve(self, host: str, ist_port: int, sst_port: int) -> None:
        port, data = self.ports[host], self.directory / host
        options = {
            "datadir": data,
            "socket": data / "socket",
            "binlog-format": "ROW",
            "innodb-autoinc-lock-mode": 2,
            "wsrep-on": "ON",
            "wsrep-provider": GALERA,
            "wsrep-provider-options": f"gmcast.listen_addr=tcp://{NEAR}:{port};ist.recv_addr={NEAR}:{ist_port}",
            "wsrep-node-name": host,
            "wsrep-node-address": f"{NEAR}:{port}",
            "wsrep-cluster-address": "gcomm://" + ",".join(f"{FAR}:{self.ports[to]}" for to in HOSTS if to != host),
            "wsrep-slave-threads": 4,
            "wsrep-sst-method": "rsync",
            "wsrep-sst-receive-address": f"{NEAR}:{sst_port}",
        }
        command = [shutil.which("mariadbd") or "/usr/sbin/mariadbd", "--no-defaults", "--skip-networking"]
        command += _options(options) + (["--wsrep-new-cluster"] if host == "a" else [])
        self.processes.start(f"mariadb-{host}", _as_user("mysql", command))
        state = "SHOW STATUS LIKE 'wsrep_local_state_comment'"
        self.processes.wait_until(lambda: self.sql(host, state) == "Synced", f"{host} has joined")

    def sql(self, host: str, statement: str) -> Any:
        import MySQLdb

        with MySQLdb.connect(unix_socket=str(self.directory / host / "socket"), user="root") as connection:
            cursor = connection.cursor()
            cursor.execute(statement)
            return (cursor.fetchone() or [None])[-1]

    def trouble(self) -> str:
        """Return a complaint if the servers have bypassed the delaying proxy, or an empty string.

        They could do so because they learn each other's addresses.
        """
        near, far, established = "0100007F", "0200007F", "01"
        servers = {f"{near}:{port:04X}" for port in self.ports.values()}
        sockets = (line.split()[1:4] for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
        peers = [remote for local, remote, state in sockets if local in servers and state == established]
        return "" if all(peer.startswith(far) for peer in peers) else "a link between servers has no delay"

    def database(self, host: str) -> dict[str, Any]:
        options = {"unix_socket": str(self.directory / host / "socket")}
        return {"ENGINE": "django.db.backends.mysql", "NAME": "site", "USER": "root", "OPTIONS": options}


def system_class(name: str) -> type[System]:
    """Return the class of the system with this name. Raises KeyError if there is none."""
    if name.startswith("raftlog-") and RAFTLOG_WORDS.issuperset(name.partition("@")[0].split("-")):
        return Raftlog
    return {"postgresql": Standbys, "postgresql-single": SingleServer, "sqlite": StockSQLite, "galera": Galera}[name]


def started_systems(names: Iterable[str], settings_module: str, stack: ExitStack) -> dict[str, System]:
    """Start those of the systems that are installed. They run until `stack` is closed. Raises ProcessFailed."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftlog-site-")))
    directory.chmod(0o711)  # database servers run as their own users
    systems = {}
    for number, name in enumerate(names):
        processes = stack.enter_context(Processes(directory / str(number)))
        system = system_class(name)(processes, name, settings_module)
        if missing := system.missing():
            tell(f"{name} is skipped. To measure it, install {missing}")
            continue
        tell(f"{name}: starting")
        system.network = Network(processes, directory / "delay", system.all_ports)
        system.start()
        systems[name] = system
    return systems
