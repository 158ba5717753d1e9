"""PostgreSQL with two synchronous standbys. A commit waits until one of them has it on disk (`ANY 1`)."""

from __future__ import annotations

import dataclasses
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, Final

from benchmarks.systems.hosts import Hosts, application, as_user, give, run, served
from benchmarks.systems.servers import Servers, wait_until, what_is_missing
from benchmarks.usage import family_cpu

USER: Final = "postgres"
PORT: Final = 5432  # only names the socket file: no server listens on a network
MAX_CONNECTIONS: Final = 200
SETTINGS: Final = {
    "listen_addresses": "",
    "max_connections": str(MAX_CONNECTIONS),
    "synchronous_commit": "on",
    "synchronous_standby_names": "ANY 1 (a, b, c)",
}


def programs() -> Path | None:
    """The directory with the newest server's programs, as Debian installs them."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: int(path.parts[4]))
    return found[-1].parent if found else None


class Standbys:
    """The servers a, b and c. At first a is the primary, and the others follow it."""

    def __init__(self, directory: Path, servers: Servers) -> None:
        self._directory = directory
        self._servers = servers
        self._bin = programs()

    def tool(self, name: str, *arguments: str) -> None:
        run(as_user(USER, [str(self._bin / name), *arguments]))  # type: ignore[operator]

    def begin(self) -> None:
        for host in "abc":
            give(self._directory / f"socket-{host}", USER)
        give(self._directory / "data", USER)
        self.tool("initdb", "-D", str(self.data("a")), "-U", USER, "--auth=trust", "--encoding=UTF8", "--no-locale")
        self._serve("a")
        for host in "bc":
            self.tool("pg_basebackup", "-D", str(self.data(host)), "-d", self._address("a"), "--checkpoint=fast")
            (self.data(host) / "standby.signal").touch()
            self._follow(host, "a")
            self._serve(host)
        wait_until(lambda: self._count("SELECT count(*) FROM pg_stat_replication") == 2, self._servers)

    def data(self, host: str) -> Path:
        return self._directory / "data" / host

    def application(self, host: str) -> dict[str, str]:
        """libpq looks for the server that takes writes, and tries that of this host first."""
        places = [host, *(other for other in "abc" if other != host)]
        options = {"target_session_attrs": "read-write", "connect_timeout": 2}
        return application(
            {
                "ENGINE": "django.db.backends.postgresql",
                "NAME": USER,
                "USER": USER,
                "HOST": ",".join(str(self._directory / f"socket-{place}") for place in places),
                "PORT": ",".join([str(PORT)] * len(places)),
                "OPTIONS": options,
            }
        )

    def cpu(self) -> float:
        return sum(family_cpu(server.pid) for server in self._servers.processes.values())

    def lose_first(self) -> float:
        """Patroni and its like do the same, after they have noticed the loss.

        The standby with more WAL is promoted. Else the other one could not follow it, and no commit would end.
        """
        gone = self._servers.lose("a")
        behind, ahead = sorted("cb", key=lambda host: self._count("SELECT pg_last_wal_receive_lsn() - '0/0'", host))
        self._follow(behind, ahead)
        self.tool("pg_ctl", "promote", "-D", str(self.data(ahead)), "--no-wait")
        self.tool("pg_ctl", "reload", "-D", str(self.data(behind)))
        return gone

    def _follow(self, host: str, primary: str) -> None:
        with (self.data(host) / "postgresql.auto.conf").open("a") as file:
            file.write(f"primary_conninfo = '{self._address(primary)} application_name={host}'\n")

    def _address(self, host: str) -> str:
        return f"host={self._directory / f'socket-{host}'} port={PORT} user={USER} dbname={USER}"

    def _serve(self, host: str) -> None:
        settings = {**SETTINGS, "unix_socket_directories": str(self._directory / f"socket-{host}")}
        options = [f"--{name}={value}" for name, value in settings.items()]
        command = [str(self._bin / "postgres"), "-D", str(self.data(host)), *options]  # type: ignore[operator]
        self._servers.start(host, as_user(USER, command))
        wait_until(lambda: self._count("SELECT 1", host) == 1, self._servers, *_errors())

    def _count(self, question: str, host: str = "a") -> int:
        import psycopg

        with psycopg.connect(self._address(host), autocommit=True) as connection:
            row: Any = connection.execute(question).fetchone()  # type: ignore[call-overload]
            return int(row[0])


def _errors() -> tuple[type[Exception], ...]:
    import psycopg

    return (psycopg.OperationalError,)


@dataclasses.dataclass(frozen=True)
class PostgreSQL:
    name: str = "PostgreSQL, ANY 1 of two standbys"
    durability: str = "fsync on the primary and one standby"

    def missing(self) -> str:
        return "" if programs() else what_is_missing(["postgres"]) and "apt install postgresql"

    def start(self, directory: Path) -> AbstractContextManager[Hosts]:
        return served(Standbys, directory)
