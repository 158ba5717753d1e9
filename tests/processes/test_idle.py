"""Each long-lived connection of raftlog's still works after a minute without use.

A new release of a dependency can bring a timeout of its own, so `.ci/long versions` runs this with the newest ones.
"""

import json
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

import pytest
from websockets.sync.client import connect

from raftlog.node.live import LIVE_PATH
from raftlog.operations.status.requests import GetStatus
from raftlog.raft.transport.client import NodeClient
from tests.browser.redis_server import Redis
from tests.hosts import TIMEOUT, HostCluster
from tests.marks import VENDORS
from tests.processes.postgresql_databases import cluster_of, node_databases
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("versions"), pytest.mark.timeout(900)]

IDLE = 65  # seconds; Twisted and several clients have a timeout of 60
SETTINGS = "tests.processes.idle_settings"
LOG_IN = """
from django.contrib.auth.models import User
from django.test import Client
client = Client()
client.force_login(User.objects.create_superuser("staff"))
print(client.cookies["sessionid"].value)
"""
# It has connections to its node and its database servers, a change feed that waits, and a lock that is renewed.
APPLICATION = """
import pathlib, threading, time
from django.db import connection
from raftlog.contrib.feed import changes
from raftlog.contrib.locks import lock
from demo_site.bank.models import Account

Account.objects.create(name="before", balance=0, paid_in=0)
feed, seen = changes(tables=[Account._meta.db_table]), []
feed.begin()
reader = threading.Thread(target=lambda: seen.append(next(iter(feed))), daemon=True)
reader.start()
if is_postgresql := connection.vendor == "postgresql":
    connection.cursor().execute("LISTEN news")
with lock("idle"):
    pathlib.Path({marker!r}).touch()
    time.sleep({seconds})
    Account.objects.create(name="after", balance=0, paid_in=0)
reader.join(60)
if is_postgresql:
    connection.cursor().execute("NOTIFY news")
    assert next(connection.connection.notifies(timeout=60)).channel == "news"
print(Account.objects.count(), seen[0].rows[0].operation)
"""


@pytest.fixture(params=VENDORS)
def cluster(request, tmp_path):
    with ExitStack() as stack:
        redis = Redis(tmp_path)
        redis.start()
        stack.callback(redis.stop)
        options = {"settings_module": SETTINGS, "options": {"ELECTION_TIMEOUT": 3}}
        if request.param == "sqlite":
            cluster = HostCluster(3, tmp_path, **options)
        else:
            cluster = cluster_of(stack.enter_context(node_databases()), tmp_path, **options)
        stack.enter_context(cluster)
        for host in cluster:
            host.environment["RAFTLOG_TEST_REDIS"] = str(redis.port)
        cluster.begin()
        yield cluster


def lost_connections(cluster):
    return [line for host in cluster for line in host.output(10_000).splitlines() if "lost its connection" in line]


def test_every_connection_works_after_an_idle_minute(cluster, tmp_path):
    host, marker = cluster.followers[0], tmp_path / "idle"
    cookie = {"Cookie": f"sessionid={host.shell(LOG_IN)}"}
    with ExitStack() as stack:
        code = APPLICATION.format(marker=str(marker), seconds=IDLE)
        application = stack.enter_context(ThreadPoolExecutor()).submit(host.shell, code)
        wait_until(lambda: marker.exists() or application.done())
        remote = stack.enter_context(
            closing(NodeClient(host.address, host.settings.secret_keys, host.settings.cluster))
        )
        assert remote.send(GetStatus(), timeout=TIMEOUT)
        browser = stack.enter_context(connect(f"{host.address}/changes/", open_timeout=TIMEOUT))
        browser.send(json.dumps({"subscribe": ["bank.account"], "since": host.status(TIMEOUT)["last_applied"]}))
        assert json.loads(browser.recv(TIMEOUT))["type"] == "subscribed"
        options = {"origin": host.http_address, "open_timeout": TIMEOUT}
        page = stack.enter_context(connect(f"{host.address}{LIVE_PATH}", max_queue=1000, **options))
        lost_before = lost_connections(cluster)

        renewal = urllib.request.Request(f"{host.http_address}/admin/raftlog/cluster/?ticket", headers=cookie)
        while not application.done():  # the page's script does this
            with urllib.request.urlopen(renewal, timeout=TIMEOUT) as response:
                page.send(json.load(response)["ticket"])
            wait([application], 3)
        assert application.result() == "2 insert"

        assert json.loads(browser.recv(TIMEOUT))["rows"][0]["operation"] == "insert"
        assert remote.send(GetStatus(), timeout=TIMEOUT)
        now = time.time()
        wait_until(lambda: any(each["at"] > now for each in json.loads(page.recv(TIMEOUT)).get("samples", [])))
        assert lost_connections(cluster) == lost_before

    # The connection between the followers has been silent all the time.
    cluster.leader.kill()
    cluster.wait_for_leader(TIMEOUT)
    assert host.shell("from demo_site.bank.models import Account; print(Account.objects.all().delete()[0])") == "2"
