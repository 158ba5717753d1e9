"""Hosts in network namespaces, which run what the files of `raft deploy` say.

A test cannot rely on systemd, so Host stands in for it: it takes the user, directory, environment and command from
the unit, and waits for the readiness notification. nginx and HAProxy start as root and drop privileges, as on Debian.
"""

import configparser
import contextlib
import json
import os
import pwd
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from raftlog.raft.transport.certificates import Certificates, make_certificates
from tests.deployment.customers import enter_namespace
from tests.postgresql_server import PostgresqlServer
from tests.waiting import wait_until

USER = "nobody"
PASSWORD = "of-the-role"
TIMEOUT = 180  # seconds
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
NGINX_MAIN = """
daemon off;
user {user} {group};
pid {directory}/nginx.pid;
error_log stderr;
events {{}}
http {{
    access_log off;
    include /etc/nginx/mime.types;
    default_type application/octet-stream;
    client_body_temp_path {directory}/nginx-body;
    proxy_temp_path {directory}/nginx-proxy;
    fastcgi_temp_path {directory}/nginx-fastcgi;
    uwsgi_temp_path {directory}/nginx-uwsgi;
    scgi_temp_path {directory}/nginx-scgi;
    include {site};
}}
"""


def write_nginx_main(directory: Path, site: Path) -> Path:
    """Write what a distribution's nginx.conf does, but for a directory of our own."""
    user = pwd.getpwnam(USER)
    group = subprocess.check_output(["id", "-gn", USER], text=True).strip()
    path = directory / "nginx.conf"
    path.write_text(NGINX_MAIN.format(user=user.pw_name, group=group, directory=directory, site=site))
    return path


def as_user(name: str) -> list[str]:
    """The user keeps the right to read any file, because Python or this repository may be in root's home."""
    user = pwd.getpwnam(name)
    capability = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
    return ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups", *capability]


class Machine:
    """A directory and a network namespace. Each program's output is appended to NAME.log."""

    def __init__(self, directory: Path, in_network: list[str]) -> None:
        self.directory = directory
        self.in_network = in_network
        self.namespace = in_network[-1].removeprefix("--net=")
        self.processes: dict[str, subprocess.Popen] = {}
        directory.mkdir()

    def spawn(self, name: str, command: list, environment: dict[str, str] | None = None, **options) -> None:
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [*self.in_network, *command],
                env={"PATH": PATH, **(environment or {})},
                stdout=log,
                stderr=log,
                start_new_session=True,
                **options,
            )

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def stop(self, name: str) -> None:
        process = self.processes[name]
        process.terminate()
        assert process.wait(TIMEOUT) == 0, self.log(name)
        del self.processes[name]

    def set_link(self, state: str) -> None:
        subprocess.run([*self.in_network, "ip", "link", "set", "eth0", state], check=True)

    def kill(self, *names: str) -> None:
        for name in names or list(self.processes):
            process = self.processes.pop(name)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def close(self) -> None:
        self.kill()


class Host(Machine):
    """A machine with a copy of the shop, which belongs to USER."""

    def __init__(self, directory: Path, in_network: list[str], environment: dict[str, str]) -> None:
        super().__init__(directory, in_network)
        self.environment = environment  # of the operator's shell
        self.site = directory / "shop"
        self.files = self.site / "deploy"

    def install(self, release: str) -> None:
        ignore = shutil.ignore_patterns("__pycache__")
        shutil.copytree(Path(__file__).with_name(release), self.site, dirs_exist_ok=True, ignore=ignore)
        (shared := self.directory.parent / "media").mkdir(exist_ok=True)
        if not (self.site / "media").exists():
            (self.site / "media").symlink_to(shared)
        subprocess.run(["chown", "-R", f"{USER}:", self.site, shared], check=True)

    def set_secret_keys(self, *keys: str) -> None:
        (self.site / "secret-keys").write_text("\n".join(keys))

    def manage(self, *arguments: str) -> str:
        done = subprocess.run(
            [*self.in_network, *as_user(USER), sys.executable, "manage.py", *arguments],
            cwd=self.site,
            env={"PATH": PATH, **self.environment},
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )
        assert done.returncode == 0, f"{self.directory.name}$ manage.py {arguments}\n{done.stdout}{done.stderr}"
        return done.stdout

    def deploy(self, *arguments: str) -> dict[str, list[str]]:
        """Run `raft deploy`, and return the steps that it prints."""
        return json.loads(self.manage("raft", "deploy", "--json", *arguments))["steps"]

    def lose_power(self) -> None:
        """Call this with the link down, so that no other host hears that its connections have closed."""
        self.kill()

    def boot(self, *units: str) -> None:
        self.systemctl("start", *units)
        self.start_nginx()

    def systemctl(self, subcommand: str, *units: str) -> None:
        """Start, stop or restart, in the order that After= gives."""
        ordered = sorted(units, key=lambda unit: any(other in self._unit(unit)["Unit"]["After"] for other in units))
        if subcommand in ("stop", "restart"):
            for unit in reversed(ordered):
                self.stop(unit)
        if subcommand in ("start", "restart"):
            for unit in ordered:
                self._start(unit)

    def start_nginx(self) -> None:
        self.spawn("nginx", ["nginx", "-c", write_nginx_main(self.directory, self.files / "shop-nginx.conf")])

    def _unit(self, name: str) -> configparser.ConfigParser:
        unit = configparser.ConfigParser(interpolation=None)
        unit.read_string((self.files / f"{name}.service").read_text())
        return unit

    def _start(self, name: str) -> None:
        service = self._unit(name)["Service"]
        assert service["Type"] == "notify"
        lines = shlex.split(Path(service["EnvironmentFile"]).read_text(), comments=True)
        path = self.directory / "notify"
        path.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            notifications.bind(str(path))
            path.chmod(0o777)
            notifications.setblocking(False)
            environment = dict(line.split("=", 1) for line in lines) | {"NOTIFY_SOCKET": str(path)}
            command = [*as_user(service["User"]), *shlex.split(service["ExecStart"])]
            self.spawn(name, command, environment, cwd=service["WorkingDirectory"])

            def is_ready() -> bool:
                assert self.processes[name].poll() is None, self.log(name)
                with contextlib.suppress(BlockingIOError):
                    return b"READY=1" in notifications.recv(1000)
                return False

            wait_until(is_ready, f"{name} is ready", TIMEOUT)


class PostgresqlHost(Host):
    """Its server admits no other host and prepares no transaction, until it gets the lines of `raft deploy`."""

    def __init__(self, directory: Path, in_network: list[str], environment: dict[str, str]) -> None:
        super().__init__(directory, in_network, environment)
        # The server inherits this thread's namespace, and ends with it.
        self._inside = ThreadPoolExecutor(1, initializer=enter_namespace, initargs=(self.namespace,))
        self.server = self._inside.submit(self._create_server).result()
        self.environment = environment | {"PGPORT": str(self.server.port), "PGPASSWORD": PASSWORD}

    def _create_server(self) -> PostgresqlServer:
        server = PostgresqlServer(self.directory / "postgresql.log", max_prepared_transactions=0)
        with server.connect() as admin:  # as in docs/howto/postgresql.md
            admin.execute(f"CREATE ROLE shop LOGIN PASSWORD '{PASSWORD}'")
            admin.execute("CREATE DATABASE shop OWNER shop")
            admin.execute("GRANT SET ON PARAMETER session_replication_role TO shop")
        files = Certificates(self.directory)
        make_certificates(files, "postgresql", [b"any secret"], ["localhost"])
        for name, source in (("server.crt", files.certificate), ("server.key", files.key)):
            shutil.chown(shutil.copy(source, server.directory / name), "postgres")
        return server

    def deploy(self, *arguments: str) -> dict[str, list[str]]:
        steps = super().deploy(*arguments)
        for file in ("postgresql.conf", "pg_hba.conf"):
            self.server.configure(*steps[f"In this host's {file}"], file=file)
        self._inside.submit(self.server.restart).result()
        return steps

    def lose_power(self) -> None:
        self.server.kill()
        super().lose_power()

    def boot(self, *units: str) -> None:
        self._inside.submit(self.server.start).result()
        super().boot(*units)

    def close(self) -> None:
        super().close()
        self.server.close()
        self._inside.shutdown()
