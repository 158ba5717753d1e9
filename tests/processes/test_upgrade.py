"""A shop lives through five rolling releases under load, and its first backup still restores every row."""

import json
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, closing

import pytest

from tests.hosts import TIMEOUT, HostCluster
from tests.marks import VENDORS
from tests.processes.recipes import confirmed
from tests.processes.upgrade.releases import RELEASES, install

pytestmark = [pytest.mark.long("scenarios"), pytest.mark.timeout(900)]

SETTINGS = "tests.processes.upgrade.settings"
OPTIONS = {"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 0.2}
DOWN_DURING = (2, 3)  # the releases that host c misses
ROWS = """
import json, raftlog
from upgraded_shop.models import Item, Order
with raftlog.linearizable():
    print(json.dumps([list(model.objects.order_by("pk").values()) for model in (Item, Order)], default=str))
"""


@pytest.fixture(params=VENDORS)
def cluster(request, tmp_path, monkeypatch):
    monkeypatch.setenv("TEST_BACKUPS", str(tmp_path / "backups"))
    with ExitStack() as stack:
        if request.param == "sqlite":
            made = HostCluster(3, tmp_path, settings_module=SETTINGS, options=OPTIONS)
        else:
            from tests.processes.postgresql_databases import (
                cluster_of,  # it needs psycopg
                node_databases,  # it needs psycopg
            )

            made = cluster_of(stack.enter_context(node_databases()), tmp_path, SETTINGS, options=OPTIONS)
        for host in stack.enter_context(made):
            install(host, 0)
        made.begin()
        yield made


class Load:
    """An application process on each host that is up."""

    def __init__(self):
        self.ends = {}  # reference -> how its write has ended
        self._processes = {}  # by host

    def start(self, host):
        command = [sys.executable, "-m", "tests.processes.upgrade.load"]
        process = subprocess.Popen(
            command, env=host.environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._processes[host] = process
        assert process.stdout.readline() == "started\n"

    def stop(self, host):
        """Returns how the writes of the host's process have ended."""
        output, _ = self._processes.pop(host).communicate(timeout=TIMEOUT)
        ends = json.loads(output.splitlines()[-1])
        self.ends |= ends
        return ends

    def close(self):
        for process in self._processes.values():
            process.kill()
            process.communicate()


def rows(host):
    return json.loads(host.shell(ROWS))


def take_down(host, load, release):
    """Stop a host that runs this release. Only a renamed column may have failed any of its writes."""
    errors = set(load.stop(host).values()) - {"acknowledged", "not proposed", "unknown"}
    if any(each.breaks_old_code for each in RELEASES[release : release + 2]):
        errors = {error for error in errors if not (error.startswith("NotMigrated") and "quantity" in error)}
    assert errors == set()
    assert host.stop(timeout=60) == 0


def bring_up(cluster, host, load, release):
    install(host, release)
    host.start()
    cluster.wait_for(lambda found: (found[host.node_id] or {}).get("leader_id"), TIMEOUT, "it has a leader")
    rows(host)  # this waits until it has caught up
    load.start(host)


def roll_out(cluster, load, release):
    """Migrate with the new code, and then restart one host after the other. Without c, that stops the cluster."""
    a, b, c = cluster
    if release == DOWN_DURING[0]:
        take_down(c, load, release - 1)
    if release == DOWN_DURING[-1] + 1:
        bring_up(cluster, c, load, release - 1)
    install(a, release)
    a.manage("migrate", "--verbosity=0")
    for host in (a, b) if release in DOWN_DURING else (a, b, c):
        take_down(host, load, release - 1)
        bring_up(cluster, host, load, release)


def test_five_releases_lose_nothing_and_the_first_backup_restores_every_row(cluster):
    a, last = cluster["a"], len(RELEASES) - 1
    with closing(Load()) as load:
        a.manage("raft", "backup", "--storage", "backups")
        for host in cluster:
            load.start(host)
        for release in range(1, last + 1):
            roll_out(cluster, load, release)
        for host in cluster:
            assert set(load.stop(host).values()) <= {"acknowledged", "not proposed", "unknown"}
    written = cluster.wait_all_applied(TIMEOUT)
    items, orders = live = rows(a)
    assert [rows(host) for host in cluster] == [live] * 3

    stored = Counter([order["reference"] for order in orders] + [item["name"] for item in items])
    allowed = {"acknowledged": {1}, "unknown": {0, 1}}
    assert {name: end for name, end in load.ends.items() if stored[name] not in allowed.get(end, {0})} == {}
    assert [item["stock"] for item in items if item["name"] == "nail"] == [-len(orders)]
    assert {bool(order["token"]) for order in orders} == {False, True}
    print(Counter(end[:20] for end in load.ends.values()), len(orders), "orders")
    assert len(orders) > 100

    def is_archived(found):
        return any(
            status and status["parts"]["backups"]["schedule"]["archived_index"] >= written for status in found.values()
        )

    cluster.wait_for(is_archived, TIMEOUT, "all is archived")
    cluster_id = a.status()["cluster_id"]
    for has_commands in (True, False):
        cluster.kill([host.node_id for host in cluster.running])
        install(a, last, has_commands=has_commands)
        confirmed(a, ["raft", "restore", "--storage", "backups", "--cluster-id", cluster_id, "--replace", "--noinput"])
        a.start()
        cluster.wait_all_applied(TIMEOUT)  # replaying the archive can take longer than a read waits
        assert rows(a) == live
