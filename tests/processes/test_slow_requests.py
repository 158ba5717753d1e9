"""Follows "Find out why a request is slow" on three hosts, with a held lock, a lagging host and a slow disk."""

import json
import re
import sqlite3
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from prometheus_client.parser import text_string_to_metric_families

from raftlog.operations.status.activity import GetActivity
from raftlog.operations.status.requests import GetMetrics
from tests.hosts import HostCluster
from tests.marks import VENDORS
from tests.processes import recipes
from tests.processes.postgresql_databases import cluster_of, node_databases
from tests.processes.shelf.holder import Application
from tests.torture.disk_faults import ENVIRONMENT_VARIABLE
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

PAGE = recipes.OPERATIONS.parent / "howto" / "monitoring.md"
# A cause in the page's table -> the words by which the reader recognizes it.
CAUSES = {
    cause: words for words, cause in re.findall(r"^\| `(.+?)` \| \*\*(.+?)\.\*\*", PAGE.read_text(), re.MULTILINE)
}
SETTINGS = "tests.processes.slow_site"
WRITE = "UPDATE shelf_book SET hits = hits + 1"


@pytest.fixture(scope="module", params=VENDORS)
def cluster(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("slow")
    options = {"ELECTION_TIMEOUT": 2.0}  # a disk that is slower than this counts as stalled
    with ExitStack() as stack:
        if request.param == "sqlite":
            made = HostCluster(3, directory, settings_module=SETTINGS, options=options)
        else:
            made = cluster_of(stack.enter_context(node_databases()), directory, SETTINGS, options=options)
        stack.enter_context(made)
        made.engine, made.faults = request.param, directory / "faults.json"
        for host in made:
            host.environment[ENVIRONMENT_VARIABLE] = str(made.faults)
        made.begin("shelf", "0001")
        made["a"].shell("from tests.processes.shelf.models import Book; Book.objects.create(title='hot')")
        yield made


def get(host, path):
    with urllib.request.urlopen(host.http_address + path, timeout=60) as response:
        return response.headers


def activity(host):
    return json.loads(host.manage("raft", "activity", "--json"))


def find(cluster, cause):
    """Run the page's command until it shows this cause below a wait, and return what it printed."""
    [(node_id, arguments)] = recipes.steps("find-slow-request", PAGE)

    def printed():
        text = " ".join(cluster[node_id].manage(*arguments).split())
        return text if CAUSES[cause] in text.partition("Waiting")[2] else ""

    return wait_until(printed, cause, timeout=15)


def samples(host, name):
    families = text_string_to_metric_families(host.client().send(GetMetrics()))
    return {(*each.labels.values(),): each.value for family in families for each in family.samples if each.name == name}


def test_a_held_lock_names_the_host_process_and_request_of_its_holder(cluster):
    holder, waiter = cluster.followers
    with ThreadPoolExecutor() as pool, Application(waiter) as application:
        application.run("SELECT 1")
        held = pool.submit(get, holder, "/write/5/?token=secret")
        wait_until(lambda: "/write/" in str([host.client().send(GetActivity()) for host in cluster]), timeout=30)
        assert application.run(WRITE) == []
        held.result()
        text = find(cluster, "A held lock")
        assert f"for lock holder.py {application.name}" in text
        assert re.search(
            rf"GET /write/<int:seconds>/ in .* \(process \d+\) on \S+ \(node {holder.node_id}\) has held", text
        )
        assert "secret" not in text
        # Leaving the block kills the process, which may not have reported the end of its wait yet.
        wait_until(lambda: samples(waiter, "raftlog_wait_seconds_sum")["lock",] > 1, timeout=15)


def test_a_lagging_host_is_named_and_logged(cluster):
    if cluster.engine != "sqlite":
        pytest.skip("on PostgreSQL, the node ends a session that keeps it from applying the log")
    lagging = cluster.followers[0]
    with ThreadPoolExecutor() as pool, closing(sqlite3.connect(lagging.database, isolation_level=None)) as other:
        other.execute("BEGIN IMMEDIATE")
        get(cluster.leader, "/write/")
        slow = pool.submit(get, lagging, "/write/")
        wait_until(lambda: any(each["seconds"] > 1.5 for each in activity(cluster.leader)["waiting"]), timeout=30)
        other.execute("ROLLBACK")
        assert "raftlog-apply;dur=" in slow.result()["Server-Timing"]
    assert f"node {lagging.node_id} is " in find(cluster, "A lagging host")
    assert re.search(r"GET /write/ in .* waited \S+ s for apply: .* behind in applying", lagging.log_file.read_text())


def test_a_slow_disk_is_named(cluster):
    cluster.faults.write_text(json.dumps({"sync": {"delay": 1.2, "match": ".segment"}}))
    try:
        get(cluster.followers[0], "/write/")
        assert "s for commit GET /write/" in find(cluster, "A slow disk")
    finally:
        cluster.faults.write_text("{}")
    get(cluster.leader, "/write/")
    wait_until(lambda: not activity(cluster.leader)["delays"], timeout=30)


def test_the_waits_of_a_short_process_reach_the_metrics(cluster):
    host = cluster.followers[0]
    with Application(host) as application:
        before = samples(host, "raftlog_wait_seconds_count")["commit",]
        application.send(WRITE)
        application.process.stdin.close()
        application.process.wait(60)
        application.process.stdin = None
    assert samples(host, "raftlog_wait_seconds_count")["commit",] > before


def test_conflicts_and_retries_are_counted_by_table(cluster):
    if cluster.engine != "sqlite":
        pytest.skip("PostgreSQL does not name the table of a serialization failure")
    cluster["a"].shell(CONFLICT)
    assert samples(cluster["a"], "raftlog_conflicts_total") == {("shelf_book",): 1}
    assert samples(cluster["a"], "raftlog_retries_total") == {("shelf_book",): 1}


CONFLICT = """
import threading, raftlog
from django.db import transaction
from tests.processes.shelf.models import Book
others = [threading.Thread(target=lambda: Book.objects.update(hits=-1))]

@raftlog.retry_on_conflict
@transaction.atomic
def increment():
    book = Book.objects.get()
    while others:
        (other := others.pop()).start()
        other.join()
    book.hits += 1
    book.save()

increment()
raftlog.client.waits.reporter.report()
"""


def test_a_node_that_is_down_is_named(cluster):
    host, leader = cluster.followers[0], cluster.leader
    host.stop()
    assert activity(leader)["delays"][host.node_id] == f"node {host.node_id} does not respond"
