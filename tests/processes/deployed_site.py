"""A shop that is deployed as usual: each host has its own files, a node and gunicorn, and visitors keep ordering.

Each request stores an order in a transaction, and another with a command, which returns the number of its release.
"""

import http.client
import itertools
import json
import shutil
import signal
import subprocess
import sys
import threading
from typing import NamedTuple

from raftlog.testing.processes import NodeProcess, ending_with_caller, free_ports, is_free
from raftlog.utils import clock
from tests.hosts import TIMEOUT, HostCluster
from tests.processes.postgresql_hosts import PostgresqlCluster
from tests.waiting import wait_until

MANAGE = """
import sys
from django.core.management import execute_from_command_line
execute_from_command_line(sys.argv)
"""
SETTINGS = """
import json, os, time
from pathlib import Path
from raftlog.testing.node_settings import *

BASE_DIR = Path(__file__).parent
INSTALLED_APPS = ["raftlog", "shop"]
ROOT_URLCONF, ALLOWED_HOSTS = "urls", ["*"]
MIDDLEWARE = []
if "TEST_POSTGRESQL" in os.environ:
    DATABASES = {"default": json.loads(os.environ["TEST_POSTGRESQL"])}
for line in (BASE_DIR / ".env").read_text().split():
    os.environ.setdefault(*line.split("="))
TAX = int(os.environ["TAX"])
STARTED_AT = time.time()
"""
MODELS = """
from django.db import models

class Order(models.Model):
    name = models.TextField()
"""
FIRST_MIGRATION = """
from django.db import migrations, models

class Migration(migrations.Migration):
    operations = [migrations.CreateModel("Order", [("id", models.BigAutoField(primary_key=True)), ("name", models.TextField())])]
"""  # noqa: E501
LATER_MIGRATION = """
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("shop", "{previous}")]
    operations = [migrations.RunSQL("CREATE TABLE shop_table_{number} (id integer PRIMARY KEY)")]
"""
COMMAND = """
@command(time_limit=120 if "{name}" == "slow_order" else 1)
def {name}(name: str) -> list[int]:
    Order.objects.create(name=name)
    wait_while_exists(name)
    return [{number}, settings.TAX]
"""
COMMANDS = """
import os, time
from django.conf import settings
from raftlog import command
from shop.models import Order

def wait_while_exists(path):
    if os.path.isabs(path):
        open(path + ".waiting", "w").close()
        while os.path.exists(path):
            time.sleep(0.05)
"""
SCHEDULE = """
@command(cron="0 0 29 2 *")
def report_{number}() -> None:
    pass
"""
URLS = """
from django.db import transaction
from django.http import JsonResponse
from django.urls import path
from shop import commands
from shop.models import Order

def order(request, name):
    with transaction.atomic():
        Order.objects.create(name=name + " in a transaction")
    return JsonResponse(commands.{called}.propose(name), safe=False)

urlpatterns = [path("<name>", order)]
"""
WSGI = "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()\n"
BROKEN_FOR_THE_NODE = "import sys\nif sys.argv[1:3] == ['raft', 'run']: raise RuntimeError('no node today')\n"


class Answer(NamedTuple):
    began_at: float
    seconds: float
    host: str
    name: str
    release: int


class DeployedSite:
    """`HOST/current` is a link to the directory of a release. Timeouts that `options` omit have their defaults."""

    def __init__(self, engine, count, directory, **options):
        cluster_class = PostgresqlCluster if engine == "postgresql" else HostCluster
        options = {"SHUTDOWN_TIMEOUT": 20.0} | options
        self.cluster = cluster_class(count, directory, settings_module="settings", options=options)
        self.number, self.commands, self.called = 0, ["order", "slow_order"], "order"
        self.schedules, self.migrations, self.appendix = [], ["0001_initial"], {}
        self.answers, self.failures = [], []
        self._web, self._ports = {}, dict(zip(self.cluster.nodes, free_ports(count), strict=True))
        self._visitors, self._leaving, self._numbers = [], threading.Event(), itertools.count()
        self.next_release()
        for host in self.cluster:
            host.command = [sys.executable, str(self.current(host) / "manage.py")]
            host.environment["PYTHONDONTWRITEBYTECODE"] = "1"  # two releases may have the same size and second
            self.install(host, by_link=True)

    def __enter__(self):
        return self

    def __exit__(self, *exc_info):
        self._leaving.set()
        for process in self._web.values():
            process.send_signal(signal.SIGQUIT)
            process.wait(TIMEOUT)
        self.cluster.close()

    def start(self, *, with_web=True):
        self.cluster.start()
        self.cluster.wait_for_leader(TIMEOUT)
        self.manage(self.cluster["a"], "migrate")
        for host in self.cluster if with_web else ():
            self.start_web(host)
        return self

    def current(self, host):
        return host.directory / "current"

    def manage(self, host, *arguments):
        return NodeProcess.manage(host, *arguments, timeout=TIMEOUT)

    def shell(self, host, code):
        return self.manage(host, "shell", "-v", "0", "-c", code).strip().splitlines()[-1]

    # Releases

    def next_release(self, *, adds=(), appendix=None):
        """`adds` may have "command", "schedule" and "migration". `appendix` is added to files of this release only."""
        self.number += 1
        self.appendix = appendix or {}
        if "command" in adds:
            self.called = f"order_{self.number}"
            self.commands.append(self.called)
        if "schedule" in adds:
            self.schedules.append(self.number)
        if "migration" in adds:
            self.migrations.append(f"{self.number:04}_table")

    def _files(self):
        commands = [COMMAND.format(name=name, number=self.number) for name in self.commands]
        schedules = [SCHEDULE.format(number=number) for number in self.schedules]
        files = {
            "manage.py": MANAGE,
            "settings.py": SETTINGS,
            ".env": "TAX=7\n",
            "wsgi.py": WSGI,
            "urls.py": URLS.format(called=self.called),
            "shop/__init__.py": "",
            "shop/models.py": MODELS,
            "shop/commands.py": "".join([COMMANDS, *commands, *schedules]),
            "shop/migrations/__init__.py": "",
            "shop/migrations/0001_initial.py": FIRST_MIGRATION,
        }
        for previous, name in itertools.pairwise(self.migrations):
            files[f"shop/migrations/{name}.py"] = LATER_MIGRATION.format(previous=previous, number=name[:4])
        return {name: text + self.appendix.get(name, "") for name, text in files.items()}

    def install(self, host, *, by_link=False):
        current = self.current(host)
        target = host.directory / f"release-{next(self._numbers)}" if by_link else current
        for name, text in self._files().items():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            (target / f"{name}.new").write_text(text)
            (target / f"{name}.new").replace(target / name)
        if by_link:
            (link := host.directory / "next").symlink_to(target)
            link.replace(current)

    def deploy(self, hosts, *, by_link=False):
        """Run the ordinary script on these hosts at once."""
        for host in hosts:
            self.install(host, by_link=by_link)
        self.manage(hosts[0], "migrate")
        for host in hosts:
            self._web[host.node_id].send_signal(signal.SIGHUP)

    # The web servers and their visitors

    def start_web(self, host, **variables):
        if former := self._web.get(host.node_id):
            former.terminate()
            former.wait(TIMEOUT)
        port = self._ports[host.node_id]
        options = [f"--chdir={self.current(host)}", f"--bind=127.0.0.1:{port}", "--no-control-socket"]
        with (host.directory / "web.log").open("ab") as log:
            command = ending_with_caller(sys.executable, "-m", "gunicorn", "wsgi", *options)
            self._web[host.node_id] = subprocess.Popen(
                command, env=host.environment | variables, stdout=log, stderr=log
            )
        wait_until(lambda: not is_free(port), "gunicorn listens")

    def order(self, host, name=None):
        """Return the release and the tax of the command. Raises OSError."""
        connection = http.client.HTTPConnection("127.0.0.1", self._ports[host.node_id], timeout=60)
        try:
            connection.request("POST", f"/{name or f'order-{next(self._numbers)}'}")
            response = connection.getresponse()
            if response.status != 200:
                raise OSError(f"status {response.status}")
            return tuple(json.loads(response.read()))
        finally:
            connection.close()

    def visit(self):
        self._visitors = [threading.Thread(target=self._visit, args=[host], daemon=True) for host in self.cluster]
        for visitor in self._visitors:
            visitor.start()

    def _visit(self, host):
        while not self._leaving.wait(0.2):
            began_at, name = clock.monotonic(), f"visit-{next(self._numbers)}"
            try:
                release, _ = self.order(host, name)
            except (OSError, http.client.HTTPException) as error:
                self.failures.append(f"{name} on {host.node_id} in release {self.number}: {error!r}")
            else:
                self.answers.append(Answer(began_at, clock.monotonic() - began_at, host.node_id, name, release))

    def assert_each_visit_was_stored_once(self):
        self._leaving.set()
        for visitor in self._visitors:
            visitor.join(TIMEOUT)
        assert self.failures == []
        self.cluster.wait_all_applied(TIMEOUT)
        expected = sorted(answer.name + end for answer in self.answers for end in ("", " in a transaction"))
        for host in self.cluster:
            stored = [name for (name,) in host.query("SELECT name FROM shop_order") if name.startswith("visit-")]
            assert sorted(stored) == expected

    # What the nodes do

    def restarts(self, host):
        return host.log_file.read_text().count("; local socket ") - 1

    def problem(self, host):
        """Return what the node's status says about its release, "" if it is current, or None if it does not answer."""
        if (status := host.status()) is None:
            return None
        codes = ("former_release", "release_fails")
        return "".join(warning["text"] for warning in status["warnings"] if warning["code"] in codes)

    def wait_for_problem(self, host, text):
        wait_until(lambda: text in (self.problem(host) or ""), f"{host.node_id} says {text!r}")

    def wait_for_restart(self, host, restarts):
        """Wait until the node has restarted so often, and is current."""
        try:
            wait_until(lambda: self.restarts(host) >= restarts and self.problem(host) == "")
        except AssertionError as error:
            raise AssertionError(f"{host.node_id} has not followed: {self.problem(host)}\n{host.output()}") from error
        assert self.restarts(host) == restarts

    def remove_former_releases(self, host):
        for path in host.directory.glob("release-*"):
            if path != self.current(host).resolve():
                shutil.rmtree(path)
