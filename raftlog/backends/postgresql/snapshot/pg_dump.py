"""Runs pg_dump with the node's connection parameters, without showing their secrets in the list of processes."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any, Final

import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.pq import Conninfo

from raftlog.backends.postgresql.connecting.side import connection_parameters
from raftlog.exceptions.storage import SnapshotError

POLL: Final = 0.2  # seconds between calls of `meanwhile`


def run_pg_dump(
    connection: psycopg.Connection[Any],
    alias: str,
    *arguments: str,
    to: IO[bytes] | None = None,
    meanwhile: Callable[[], object] = lambda: None,
) -> None:
    """Run pg_dump to completion, calling `meanwhile` periodically. Raises SnapshotError."""
    if shutil.which("pg_dump") is None:
        raise SnapshotError(
            "pg_dump is not installed, but PostgreSQL snapshots require it. Install the PostgreSQL client package "
            "(postgresql-client on Debian), in the server's version or newer"
        )
    command = ["pg_dump", _dbname_argument(alias, application_name(connection)), *arguments]
    with _environment(connection, alias) as environment, tempfile.TemporaryFile() as errors:
        with subprocess.Popen(command, stdout=to, stderr=errors, env=environment) as process:
            try:
                while process.poll() is None:
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        process.wait(POLL)
                    meanwhile()
            except BaseException:
                process.kill()
                raise
        if process.returncode:
            errors.seek(0)
            output = errors.read().decode("utf-8", "replace").strip()
            raise SnapshotError(
                f"pg_dump failed ({process.returncode}): {output}. "
                "Check that pg_dump is at least as new as the server, and that it knows the OPTIONS in DATABASES"
            )


def pg_restore_problem(archive: Path) -> str:
    """Return why pg_restore cannot read this archive of pg_dump, or "" if it can."""
    try:
        done = subprocess.run(["pg_restore", "--file=-", archive], capture_output=True, check=False)
    except OSError as error:
        return f"pg_restore cannot be run: {error.strerror}"
    if done.returncode:
        return f"pg_restore failed ({done.returncode}): {done.stderr.decode('utf-8', 'replace').strip()}"
    return ""


def application_name(connection: psycopg.Connection[Any]) -> str:
    """Return the name under which the pg_dump of this connection appears in pg_stat_activity."""
    return f"pg_dump for raftlog {connection.info.backend_pid}"


def _dbname_argument(alias: str, application: str) -> str:
    """Return pg_dump's argument for the database. Every user of the host can read it, so it has no secrets."""
    known = {option.keyword.decode() for option in Conninfo.get_defaults()} - _secret_options()
    source = {name: value for name, value in connection_parameters(alias).items() if name in known}
    source["application_name"] = application
    return f"--dbname={make_conninfo(**source)}"


def _secret_options() -> set[str]:
    options = Conninfo.get_defaults()
    return {each.keyword.decode() for each in options if each.dispchar == b"*" or each.keyword.startswith(b"scram_")}


@contextlib.contextmanager
def _environment(connection: psycopg.Connection[Any], alias: str) -> Iterator[dict[str, str]]:
    """Yield the environment in which pg_dump finds the secrets that _dbname_argument() omits. Raises SnapshotError.

    Only the password has a variable. The others, such as `sslpassword`, need a connection service file.
    """
    environment = {**os.environ, "PGPASSWORD": connection.info.password or os.environ.get("PGPASSWORD", "")}
    parameters = connection_parameters(alias)
    names = sorted(name for name in _secret_options() - {"password"} if parameters.get(name))
    if not names:
        yield environment
        return
    if service := parameters.get("service") or os.environ.get("PGSERVICE"):  # libpq reads only one service
        raise SnapshotError(
            f"pg_dump cannot be given {', '.join(names)} privately, because DATABASES[{alias!r}] uses the connection "
            f"service {service!r}. Move that from OPTIONS into the service file"
        )
    with tempfile.NamedTemporaryFile("w", prefix="raftlog-", encoding="utf-8") as file:
        file.writelines(["[raftlog]\n", *(f"{name}={parameters[name]}\n" for name in names)])
        file.flush()
        yield environment | {"PGSERVICEFILE": file.name, "PGSERVICE": "raftlog"}
