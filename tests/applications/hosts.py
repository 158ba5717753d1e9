"""Installs an application, and runs its processes on three hosts."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sqlite3
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from raftlog.testing.processes import LAUNCHER, ProcessCluster, free_ports
from tests.applications.application import Application
from tests.applications.client import PASSWORD
from tests.waiting import wait_until

ROOT = Path(__file__).resolve().parents[2]
CLIENTS = 4
SHARED_REQUIREMENTS = ["django==5.2.20", "gunicorn==26.2.0"]
SETTINGS = """
import json, os, pathlib
HOST = pathlib.Path(os.environ["HOST_DIRECTORY"])
{application}
SECRET_KEY = "the same on every host, and it protects nothing"
ALLOWED_HOSTS = ["127.0.0.1"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]  # every round logs in
DATABASES["default"]["NAME"] = os.environ["RAFTLOG_SQLITE_FILE"]
if "RAFTLOG_OPTIONS" in os.environ:
    INSTALLED_APPS = [*INSTALLED_APPS, "raftlog"]
    DATABASES["default"]["ENGINE"] = "raftlog.backends.sqlite3"
    RAFTLOG = json.loads(os.environ["RAFTLOG_OPTIONS"])
"""
# A response with status 500 does not say why, and the applications log in different ways or not at all.
GUNICORN_CONFIG = """
import os, sys, traceback
workers = 2
timeout = 120

def record(**_):
    traceback.print_exc()
    with open(os.path.join(os.environ["HOST_DIRECTORY"], "exceptions.log"), "a") as log:
        print(repr(sys.exception()), file=log)

def post_worker_init(worker):
    from django.core.signals import got_request_exception
    got_request_exception.connect(record)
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
    wanted = [*application.requirements, *SHARED_REQUIREMENTS, "-r", ROOT / "pyproject.toml"]
    subprocess.run([*uv, "pip", "install", "--python", venv, *wanted], check=True)
    if not project.exists():
        project.mkdir()
        if application.start_project:
            program, *arguments = application.start_project
            subprocess.run([venv / "bin" / program, *arguments], cwd=project, check=True, stdout=subprocess.DEVNULL)
    (project / "host_settings.py").write_text(SETTINGS.format(application=application.settings))
    for name, text in {"gunicorn.conf.py": GUNICORN_CONFIG, **application.files}.items():
        (project / name).write_text(text)


class Hosts:
    """Three hosts, each with a node and a database, or without nodes and sharing the first one's database."""

    def __init__(self, application: Application, installed: Path, directory: Path, *, replicated: bool) -> None:
        self.application = application
        self.replicated = replicated
        self.programs, self.project = installed / "venv" / "bin", installed / "project"
        command = [str(self.programs / "python"), "-m", "django"]
        self.cluster = ProcessCluster(3, directory, settings_module="host_settings", command=command)
        self.ports = free_ports(3)
        self.worker_restarts = 0
        self._processes: dict[tuple[str, str], subprocess.Popen[bytes]] = {}
        for host in self.cluster:
            host.directory.mkdir(parents=True)
            host.environment |= {"HOST_DIRECTORY": str(host.directory), "PYTHONPATH": f"{self.project}:{ROOT}"}
            if not replicated:
                host.database = self.cluster["a"].database
                host.environment["RAFTLOG_SQLITE_FILE"] = str(host.database)
                del host.environment["RAFTLOG_OPTIONS"]

    def start(self) -> None:
        if self.replicated:
            self.cluster.start()
            self.cluster.wait_for_leader(120)
        self.cluster["a"].manage("migrate", timeout=900)
        self.cluster["a"].manage("shell", "-c", CREATE_USERS + self.application.prepare, timeout=300)
        for host, port in zip(self.cluster, self.ports, strict=True):
            for alias in self.application.local_databases:
                host.manage("migrate", "--database", alias, timeout=300)
            gunicorn = [str(self.programs / "gunicorn"), "--bind", f"127.0.0.1:{port}", self.application.wsgi]
            self._start(host.node_id, "web", gunicorn)
            if self.application.worker:
                self._start(host.node_id, "worker", [*host.command, *self.application.worker])
        wait_until(lambda: all(map(_listens, self.ports)), f"gunicorn listens; see web.log in {self.cluster.directory}")

    def _start(self, name: str, role: str, command: Sequence[str]) -> None:
        host = self.cluster[name]
        with (host.directory / f"{role}.log").open("ab") as log:
            self._processes[name, role] = subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", LAUNCHER, str(os.getpid()), *command],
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
                self._start(name, role, [*self.cluster[name].command, *self.application.worker])

    def are_idle(self) -> bool:
        self.supervise()
        for host in self.cluster:
            with self.database(host.node_id) as database:
                if not self.application.is_idle(host.directory, database):
                    return False
        return True

    @contextlib.contextmanager
    def database(self, name: str) -> Iterator[sqlite3.Connection]:
        """Open a host's file without Django or raftlog."""
        uri = f"file:{self.cluster[name].database}?mode=ro"
        with contextlib.closing(sqlite3.connect(uri, uri=True, timeout=60)) as database:
            yield database

    def exceptions(self) -> list[str]:
        """The exceptions that views have raised."""
        logs = self.cluster.directory.glob("*/exceptions.log")
        return [line for log in logs for line in log.read_text().splitlines()]

    def clear_counts(self) -> None:
        self.worker_restarts = 0
        for log in self.cluster.directory.glob("*/exceptions.log"):
            log.unlink()

    def close(self) -> None:
        while self._processes:
            _, process = self._processes.popitem()
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        self.cluster.close()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
