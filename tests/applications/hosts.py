"""Installs an application, and runs its processes on three hosts."""

import contextlib
import json
import os
import shutil
import signal
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import django

from raftlog.testing.processes import ProcessCluster, ending_with_caller, free_ports
from tests import services
from tests.applications.application import Application
from tests.applications.client import PASSWORD
from tests.backends.postgresql import connect
from tests.waiting import wait_until

ROOT = Path(__file__).resolve().parents[2]
CLIENTS = 4
DROP = "DROP DATABASE IF EXISTS {} WITH (FORCE)"
SHARED_REQUIREMENTS = ["gunicorn==26.2.0"]
SETTINGS = """
import json, os, pathlib
HOST = pathlib.Path(os.environ["HOST_DIRECTORY"])
{application}
SECRET_KEY = "the same on every host, and it protects nothing"
ALLOWED_HOSTS = ["127.0.0.1"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]  # every round logs in
DATABASES["default"] |= json.loads(os.environ["HOST_DATABASE"])
MEDIA_ROOT = str(HOST.parent / "media")  # which all hosts share
if "RAFTLOG_OPTIONS" in os.environ:
    RAFTLOG = json.loads(os.environ["RAFTLOG_OPTIONS"])
    if "RAFTLOG_WRAPPED_SETTINGS" not in os.environ:
        INSTALLED_APPS = [*INSTALLED_APPS, "raftlog"]
        SILENCED_SYSTEM_CHECKS = [*globals().get("SILENCED_SYSTEM_CHECKS", []), "raftlog.W001"]
        DATABASES["default"]["ENGINE"] = "raftlog.backends.{engine}"
"""
# A response with status 500 does not say why, and the applications log in different ways or not at all.
GUNICORN_CONFIG = """
import logging, os, sys, traceback
workers = 2
timeout = 120

def append(name, line):
    with open(os.path.join(os.environ["HOST_DIRECTORY"], name), "a") as log:
        print(line, file=log)

def record(**_):
    traceback.print_exc()
    append("exceptions.log", repr(sys.exception()))

def record_unsaved_session(logged):
    from django.contrib.sessions.exceptions import SessionInterrupted
    from django.db import OperationalError
    if isinstance(error := sys.exception(), SessionInterrupted):
        cause = error.__context__.__context__  # the database's error, which the session store has replaced
        append("exceptions.log", repr(cause))
        if isinstance(cause, OperationalError):  # a missing row is a plain DatabaseError
            append("unsaved_sessions.log", f"{logged.request.method} {logged.request.get_full_path()}")
    return True

def post_worker_init(worker):
    from django.core.signals import got_request_exception
    got_request_exception.connect(record)
    logger = logging.getLogger("django.request")
    logger.disabled = False
    logger.setLevel(logging.WARNING)
    logger.addFilter(record_unsaved_session)
"""
CREATE_USERS = f"""
from django.contrib.auth import get_user_model
User = get_user_model()
users = [User.objects.create_superuser(f"user{{n}}", f"user{{n}}@example.org", {PASSWORD!r}) for n in range({CLIENTS})]
"""


def install(application: Application, directory: Path) -> None:
    """Create `venv` and `project` in the directory. raftlog itself is imported from this checkout."""
    venv, project = directory / "venv", directory / "project"
    uv = [sys.executable, "-m", "uv", "--quiet"]
    subprocess.run([*uv, "venv", "--allow-existing", "--python", sys.executable, venv], check=True)
    overrides = directory / "overrides.txt"  # some of the applications ask for a Django that raftlog does not run on
    overrides.write_text(f"django=={django.__version__}\n")
    wanted = [*application.requirements, *SHARED_REQUIREMENTS, "-r", ROOT / "pyproject.toml"]
    subprocess.run([*uv, "pip", "install", "--python", venv, "--overrides", overrides, *wanted], check=True)
    if not project.exists():
        project.mkdir()
        if application.start_project:
            program, *arguments = application.start_project
            subprocess.run([venv / "bin" / program, *arguments], cwd=project, check=True, stdout=subprocess.DEVNULL)
    engine = "postgresql" if application.uses_postgresql else "sqlite3"
    (project / "host_settings.py").write_text(SETTINGS.format(application=application.settings, engine=engine))
    for name, text in {"gunicorn.conf.py": GUNICORN_CONFIG, **application.files}.items():
        (project / name).write_text(text)


class Hosts:
    """Three hosts, each with a node and a database, or without nodes and sharing the first one's database."""

    def __init__(self, application: Application, installed: Path, directory: Path, *, replicated: bool) -> None:
        self.application = application
        self.replicated = replicated
        self.programs, self.project = installed / "venv" / "bin", installed / "project"
        command = [str(self.programs / "python"), "-m", "django"]
        module, environment = application.wrapped_settings or "host_settings", dict(application.environment)
        if application.wrapped_settings and replicated:
            module, environment["RAFTLOG_WRAPPED_SETTINGS"] = "raftlog.settings", module
            environment["RAFTLOG_SILENCED_SYSTEM_CHECKS"] = "raftlog.W001"
        self.cluster = ProcessCluster(3, directory, settings_module=module, command=command, environment=environment)
        *self.ports, self._redis_port = free_ports(4)
        self.worker_restarts = 0
        self._processes: dict[tuple[str, str], subprocess.Popen[bytes]] = {}
        for host in self.cluster:
            host.directory.mkdir(parents=True)
            host.environment |= {"HOST_DIRECTORY": str(host.directory), "PYTHONPATH": f"{self.project}:{ROOT}"}
            if not replicated:
                host.database = self.cluster["a"].database
                del host.environment["RAFTLOG_OPTIONS"]
            database = self._postgresql(host.node_id) if application.uses_postgresql else {"NAME": str(host.database)}
            host.environment |= {"HOST_DATABASE": json.dumps(database), "REDIS_PORT": str(self._redis_port)}

    def _postgresql(self, name: str) -> dict[str, Any]:
        database = f"raftlog_test_{os.getpid()}_{name if self.replicated else 'a'}"
        return services.postgresql("public") | {"NAME": database, "OPTIONS": {}}

    def _for_each_database(self, *statements: str) -> None:
        for name in {self._postgresql(host.node_id)["NAME"] for host in self.cluster}:
            with connect(services.postgresql("public")) as admin:
                for statement in statements:
                    admin.execute(statement.format(name).encode())

    def start(self) -> None:
        if self.application.uses_postgresql:
            self._for_each_database(DROP, "CREATE DATABASE {}")
        if self.application.uses_redis:
            redis = shutil.which("redis-server") or sys.exit(f"{self.application.name} needs redis-server on the PATH")
            self._start("a", "redis", [redis, "--port", str(self._redis_port), "--save", ""])
            wait_until(lambda: _listens(self._redis_port), "Redis listens")
        if self.replicated:
            self.cluster.start()
            self.cluster.wait_for_leader(120)
        self.cluster["a"].manage("migrate", timeout=3600)
        self.cluster["a"].manage("shell", "-c", CREATE_USERS + self.application.prepare, timeout=300)
        for host, port in zip(self.cluster, self.ports, strict=True):
            for alias in self.application.local_databases:
                host.manage("migrate", "--database", alias, timeout=300)
            web = [str(self.programs / self.application.web_program), "--bind", f"127.0.0.1:{port}"]
            self._start(host.node_id, "web", [*web, self.application.wsgi] if self.application.wsgi else web)
            self._start_worker(host.node_id)
        wait_until(lambda: all(map(_listens, self.ports)), f"gunicorn listens; see web.log in {self.cluster.directory}")

    def _start_worker(self, name: str) -> None:
        if self.application.worker_program:
            self._start(name, "worker", [str(self.programs / self.application.worker_program)])
        elif self.application.worker:
            self._start(name, "worker", [*self.cluster[name].command, *self.application.worker])

    def _start(self, name: str, role: str, command: Sequence[str]) -> None:
        host = self.cluster[name]
        with (host.directory / f"{role}.log").open("ab") as log:
            self._processes[name, role] = subprocess.Popen(
                ending_with_caller(*command),
                cwd=self.project,
                env=host.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def supervise(self) -> None:
        """Restart the background workers that have exited, as a service manager would."""
        for (name, role), process in self._processes.items():
            if role == "worker" and process.poll() is not None:
                self.worker_restarts += 1
                self._start_worker(name)

    def are_idle(self) -> bool:
        self.supervise()
        for host in self.cluster:
            with self.database(host.node_id) as database:
                if not self.application.is_idle(host.directory, database):
                    return False
        return True

    @contextlib.contextmanager
    def database(self, name: str) -> Iterator[Any]:
        """Open a host's database without Django or raftlog."""
        if self.application.uses_postgresql:
            with connect(self._postgresql(name)) as connection:
                yield connection
            return
        uri = f"file:{self.cluster[name].database}?mode=ro"
        with contextlib.closing(sqlite3.connect(uri, uri=True, timeout=60)) as database:
            yield database

    def exceptions(self) -> list[str]:
        """The exceptions that views have raised."""
        return self._lines("exceptions.log")

    def unsaved_sessions(self) -> list[str]:
        """The method and path of each request whose session was not saved because the database was unavailable."""
        return self._lines("unsaved_sessions.log")

    def _lines(self, name: str) -> list[str]:
        return [line for log in self.cluster.directory.glob(f"*/{name}") for line in log.read_text().splitlines()]

    def clear_counts(self) -> None:
        self.worker_restarts = 0
        for name in ("exceptions.log", "unsaved_sessions.log"):
            for log in self.cluster.directory.glob(f"*/{name}"):
                log.unlink()

    def close(self) -> None:
        while self._processes:
            _, process = self._processes.popitem()
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        self.cluster.close()
        if self.application.uses_postgresql:
            self._for_each_database(DROP)


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
