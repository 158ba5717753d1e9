"""Faults of a PostgreSQL server that keeps running, and on which its host's own node still works.

    with no_connections(server):
        ...

Each is a context manager. The server must be a FaultyServer.
"""

import atexit
import itertools
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, Final

import psycopg

from tests.postgresql_server import PostgresqlServer
from tests.waiting import wait_until

DISK_SIZE: Final = "1g"
REFILL_INTERVAL: Final = 0.1  # seconds after which a fault takes what others have released


@cache
def can_mount() -> bool:
    """Whether disk_full() works here. It needs a file system of its own, which only root may mount."""
    with tempfile.TemporaryDirectory() as directory:
        try:
            _mount("-t", "tmpfs", "tables", directory)
        except OSError, subprocess.CalledProcessError:
            return False
        subprocess.run(["umount", directory], check=True)
    return True


def _mount(*arguments: str | Path) -> None:
    subprocess.run(["mount", *arguments], check=True, capture_output=True)


class FaultyServer(PostgresqlServer):
    """Its own host connects through a Unix socket, and the others over TCP. Its tables are on a tmpfs if possible."""

    def __init__(self, log_file: Path | None = None, **settings: Any) -> None:
        self._is_mounted = False
        super().__init__(log_file, **settings)
        self.stop()
        self.configure(f"unix_socket_directories = '{self.directory}'")
        self.tables = self.directory / "base"
        if can_mount():
            original = self.tables.rename(self.directory / "original")
            self.tables.mkdir()
            _mount("-t", "tmpfs", "-o", f"size={DISK_SIZE}", "tables", self.tables)
            self._is_mounted = True
            subprocess.run(["cp", "-a", f"{original}/.", self.tables], check=True)
            shutil.rmtree(original)
        self.start()

    def connect(self, database: str = "postgres") -> psycopg.Connection[Any]:
        return psycopg.connect(
            host=str(self.directory), port=self.port, user="postgres", dbname=database, autocommit=True
        )

    def create_database(self, name: str) -> dict[str, Any]:
        return super().create_database(name) | {"HOST": str(self.directory)}

    def close(self) -> None:
        atexit.unregister(self.close)
        if self._is_mounted:
            self._is_mounted = False
            subprocess.run(["umount", "--lazy", self.tables], check=False)
        super().close()


@contextmanager
def _repeating(action: Callable[[], None]) -> Iterator[None]:
    """Call `action` now, and again and again in another thread until the block ends."""
    ended = threading.Event()

    def repeat() -> None:
        while not ended.wait(REFILL_INTERVAL):
            action()

    action()
    thread = threading.Thread(target=repeat, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


@contextmanager
def tcp_needs(server: FaultyServer, method: str) -> Iterator[None]:
    """Replace the method by which pg_hba.conf authenticates the other hosts, and end their sessions."""
    file = server.directory / "pg_hba.conf"
    original = file.read_text()
    with server.connect() as admin:

        def load(text: str) -> None:
            loaded_at = admin.execute("SELECT pg_conf_load_time()").fetchall()
            file.write_text(text)
            admin.execute("SELECT pg_reload_conf()")
            wait_until(lambda: admin.execute("SELECT pg_conf_load_time()").fetchall() != loaded_at)

        load(f"local all all trust\nhost all all all {method}\n")
        try:
            admin.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE client_addr IS NOT NULL")
            yield
        finally:
            load(original)


@contextmanager
def unreachable(server: FaultyServer) -> Iterator[None]:
    with tcp_needs(server, "reject"):
        yield


@contextmanager
def disk_full(server: FaultyServer) -> Iterator[None]:
    """Fill the disk with the tables. The write-ahead log is elsewhere, or the server would simply crash."""
    filler = server.tables / "filler"

    def fill() -> None:
        with suppress(OSError), filler.open("ab", buffering=0) as file:
            while file.write(bytes(4096)):
                pass

    _mount("-o", f"remount,size={shutil.disk_usage(server.tables).used + (4 << 20)}", server.tables)
    try:
        with _repeating(fill):
            yield
    finally:
        _mount("-o", f"remount,size={DISK_SIZE}", server.tables)
        filler.unlink()


@contextmanager
def no_connections(server: FaultyServer) -> Iterator[None]:
    held: list[psycopg.Connection[Any]] = []

    def fill() -> None:
        with suppress(psycopg.OperationalError):
            while True:
                held.append(server.connect())

    try:
        with _repeating(fill):
            yield
    finally:
        for connection in held:
            connection.close()


@contextmanager
def no_prepared_transactions(server: FaultyServer) -> Iterator[None]:
    names = (f"other-{number}" for number in itertools.count())
    with server.connect() as admin:

        def fill() -> None:
            with suppress(psycopg.errors.OutOfMemory):
                while True:
                    admin.execute(f"BEGIN; PREPARE TRANSACTION '{next(names)}'")

        try:
            with _repeating(fill):
                yield
        finally:
            for (gid,) in admin.execute("SELECT gid FROM pg_prepared_xacts WHERE database = 'postgres'").fetchall():
                admin.execute(f"ROLLBACK PREPARED '{gid}'")


@contextmanager
def commits_hang(server: FaultyServer) -> Iterator[None]:
    """Make every commit wait for a synchronous standby that does not exist."""
    with server.connect() as admin:
        admin.execute("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
        admin.execute("SELECT pg_reload_conf()")
        try:
            yield
        finally:
            admin.execute("ALTER SYSTEM RESET synchronous_standby_names")
            admin.execute("SELECT pg_reload_conf()")
