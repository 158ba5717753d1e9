"""A PostgreSQL server that belongs to one test, with the settings that a cluster needs. It can be killed and paused.

    with PostgresqlServer() as server:
        server.kill()
        server.start()

Its data survives the death of its processes, but not that of the machine, because it never calls fsync.
"""

import atexit
import contextlib
import ctypes
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import psycopg

from raftlog.testing.processes import free_ports
from tests import services
from tests.waiting import wait_until

SETTINGS = {
    "listen_addresses": "127.0.0.1",
    "max_connections": 100,
    "max_prepared_transactions": 100,
    "shared_buffers": "32MB",
    "fsync": "off",
    "full_page_writes": "off",
    "dynamic_shared_memory_type": "mmap",  # or a killed server would leave files in /dev/shm
    "unix_socket_directories": "",
}
PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None)


class PostgresqlServer:
    """A running server with the superuser `postgres`, who needs no password. It ends with the thread that starts it."""

    def __init__(self, log_file: Path | None = None, **settings: Any) -> None:
        """`settings` go into postgresql.conf, and override SETTINGS. PGBIN may name the directory of the programs."""
        self._programs = Path(os.environ.get("PGBIN") or Path(services.program(services.PACKAGES["postgresql"])).parent)
        self._owner: dict[str, Any] = {}
        if os.getuid() == 0:  # PostgreSQL refuses to run as root
            owner = pwd.getpwnam("postgres")
            self._owner = {"user": owner.pw_uid, "group": owner.pw_gid, "extra_groups": []}
        # Another user may be unable to enter TMPDIR.
        self.directory = Path(tempfile.mkdtemp(prefix="raftlog-postgresql-", dir="/tmp" if self._owner else None))
        self.log_file = log_file or self.directory / "server.log"
        (self.port,) = free_ports(1)
        self._process: Any = None  # a subprocess.Popen, from the first start on
        self._paused: list[int] = []
        atexit.register(self.close)
        if self._owner:
            os.chown(self.directory, self._owner["user"], self._owner["group"])
        options = ["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C"]
        command: list[Any] = [self._programs / "initdb", *options, self.directory]
        subprocess.run(command, cwd="/", stdout=subprocess.DEVNULL, check=True, **self._owner)
        self.configure(*(f"{name} = '{value}'" for name, value in (SETTINGS | settings | {"port": self.port}).items()))
        self.start()

    def __enter__(self) -> PostgresqlServer:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def configure(self, *lines: str, file: str = "postgresql.conf") -> None:
        """Append lines to a configuration file. They take effect at the next start."""
        with (self.directory / file).open("a") as opened:
            opened.writelines(f"{line}\n" for line in lines)

    def connect(self, database: str = "postgres") -> psycopg.Connection[Any]:
        where: dict[str, Any] = {"host": "127.0.0.1", "port": self.port, "user": "postgres", "dbname": database}
        return psycopg.connect(**where, autocommit=True, connect_timeout=30)

    def create_database(self, name: str) -> dict[str, Any]:
        """Create an empty database, and return its entry for DATABASES."""
        with self.connect() as admin:
            admin.execute(f'CREATE DATABASE "{name}"')
        where = {"HOST": "127.0.0.1", "PORT": self.port, "USER": "postgres", "NAME": name}
        return {"ENGINE": "raftlog.backends.postgresql", **where, "OPTIONS": {}}

    def base_backup(self) -> Path:
        """Copy the running server with pg_basebackup, and return the copy's directory, for restore()."""
        backup = self.directory.with_name(f"{self.directory.name}-backup")
        atexit.register(shutil.rmtree, backup, ignore_errors=True)
        where = ["--host=127.0.0.1", f"--port={self.port}", "--username=postgres", f"--pgdata={backup}"]
        command: list[Any] = [self._programs / "pg_basebackup", *where, "--checkpoint=fast", "--no-sync"]
        subprocess.run(command, cwd="/", check=True, **self._owner)
        return backup

    def restore(self, backup: Path) -> None:
        """Replace the server's data with a base backup, which may be another server's."""
        self.stop()
        shutil.rmtree(self.directory)
        backup.rename(self.directory)
        self.configure(f"port = {self.port}")
        self.start()

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        """Start the server unless it is running, and wait until it has recovered."""
        if self.is_running:
            return
        with self.log_file.open("ab") as log:
            self._process = subprocess.Popen(
                [self._programs / "postgres", "-D", self.directory],
                cwd="/",
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=lambda: _libc.prctl(PR_SET_PDEATHSIG, signal.SIGQUIT),
                **self._owner,
            )
        wait_until(self._is_ready, "PostgreSQL accepts connections")

    def _is_ready(self) -> bool:
        assert self.is_running, f"PostgreSQL did not start:\n{self.log_file.read_text()[-2000:]}"
        with contextlib.suppress(FileNotFoundError):
            lines = (self.directory / "postmaster.pid").read_text().split()
            return lines[:1] == [str(self._process.pid)] and lines[-1] == "ready"
        return False

    def pause(self) -> None:
        """Send SIGSTOP to all of the server's processes. Their connections stay open."""
        if self.is_running and not self._paused:
            pid = self._process.pid
            _send([pid], signal.SIGSTOP)  # first, so that it starts no further process
            wait_until(lambda: _status(pid)[0] in "TZ", "the postmaster has stopped")
            children = [int(each) for each in os.listdir("/proc") if each.isdigit() and _status(int(each))[1] == pid]
            _send(children, signal.SIGSTOP)
            self._paused = [*children, pid]

    def resume(self) -> None:
        _send(self._paused, signal.SIGCONT)
        self._paused = []

    def kill(self) -> None:
        """Send SIGKILL to all of the server's processes, none of which sees another one die."""
        self.pause()
        pids, self._paused = self._paused, []
        _send(pids, signal.SIGKILL)
        if self._process is not None:
            self._process.wait()
        wait_until(lambda: all(_status(pid)[0] == "Z" for pid in pids), "the server's processes have ended")

    def stop(self, how: signal.Signals = signal.SIGINT) -> None:
        """Shut down, by default in PostgreSQL's fast mode."""
        self.resume()
        if self.is_running:
            self._process.send_signal(how)
            self._process.wait()

    def restart(self) -> None:
        self.stop()
        self.start()

    def close(self) -> None:
        """End the server, and delete its data."""
        atexit.unregister(self.close)
        self.stop(signal.SIGQUIT)
        shutil.rmtree(self.directory, ignore_errors=True)


def _status(pid: int) -> tuple[str, int]:
    """Return a process's state and its parent. One that is gone counts as a zombie."""
    try:
        state, parent = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[:2]
    except OSError, ValueError:
        return "Z", 0
    return state, int(parent)


def _send(pids: list[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
