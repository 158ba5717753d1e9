"""Three real nodes, app processes of their own: hot rows make progress, and a lock lasts as long as its holder."""

import json
import signal
import threading
import urllib.error
import urllib.request
from contextlib import ExitStack

import pytest

from raftlog.raft.coordinator.lock_table import LEASE
from tests.hosts import HostCluster
from tests.processes.orm_site import contents, finish, start_load
from tests.processes.shelf.holder import Application
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

THREADS = 8  # of each of the three app processes


def hits(node):
    return int(node.shell("from tests.processes.shelf.models import Book; print(Book.objects.get(title='hot').hits)"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("write-lock")
    with HostCluster(3, directory, settings_module="tests.processes.shelf_settings") as made:
        made.begin("shelf", "0001")
        made["b"].shell("from tests.processes.shelf.models import Book; Book.objects.create(title='hot')")
        yield made


@pytest.mark.parametrize(("kind", "count"), [("increment", 5), ("read_then_write", 5), ("script", 3)])
def test_24_threads_on_three_nodes_increment_one_row(cluster, kind, count):
    cluster.wait_all_applied(timeout=60)
    before = hits(cluster["a"])
    processes = [start_load(node, kind, THREADS, count) for node in cluster]
    reports = [finish(process) for process in processes]
    for node, report in zip(cluster, reports, strict=True):
        print(f"{kind} on {node.node_id}: {report}")
        assert report["errors"] == []
    total = 3 * THREADS * count
    assert sum(report["done"] for report in reports) == total
    cluster.wait_all_applied(timeout=60)
    assert hits(cluster["c"]) == before + total
    found = [contents(node) for node in cluster]
    assert found[0] == found[1] == found[2]


@pytest.mark.parametrize("view", ["hit", "ahit"])
def test_views_on_three_nodes_increment_one_row(cluster, view):
    """ATOMIC_REQUESTS and an async view, under the middleware: nobody ever sees a conflict."""
    cluster.wait_all_applied(timeout=60)
    before = hits(cluster["a"])
    answers = []

    def work(node):
        for _ in range(4):
            try:
                with urllib.request.urlopen(f"{node.http_address}/{view}/hot/", timeout=60) as answer:
                    answers.append((answer.status, int(answer.read())))
            except urllib.error.HTTPError as error:
                with error:
                    answers.append((error.code, error.read().decode()[:2000]))

    threads = [threading.Thread(target=work, args=(node,)) for node in cluster for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(120)
    assert sorted(answers) == [(200, before + number) for number in range(1, 49)]
    cluster.wait_all_applied(timeout=60)
    assert hits(cluster["b"]) == before + 48


READ = "SELECT hits FROM shelf_book WHERE title = 'hot'"
WRITE = "UPDATE shelf_book SET hits = hits + 1 WHERE title = 'hot'"


def write(application):
    """Wait for the lock that begin() has asked for, and write."""
    assert application.answer() == []
    assert application.run(WRITE) == []


@pytest.fixture
def application(cluster):
    with ExitStack() as stack:
        yield lambda node_id: stack.enter_context(Application(cluster[node_id]))


def test_a_holder_keeps_its_lock_while_it_computes_or_idles_and_status_names_it(cluster, application):
    holder, waiter, *readers = map(application, "ababc")
    leader = cluster[cluster.wait_for_leader(timeout=60)]
    [[before]] = holder.run(READ)
    holder.begin(timeout=60)
    write(holder)
    waiter.begin(timeout=120)
    wait_until(lambda: leader.status()["write_lock"]["waiting"], "the waiter is in the queue")
    holder.send(f"compute {LEASE + 2}")

    text = " ".join(cluster["c"].manage("raft", "status", "--verbosity=2").split())
    held, _, waiting = text.partition("Waiting: ")
    assert holder.name in held
    assert "(node a) has held the write lock for" in held
    assert waiter.name in waiting
    write_lock = json.loads(cluster["c"].manage("raft", "status", "--json"))["write_lock"]
    for listed, each, node_id in zip(
        [write_lock["holder"], *write_lock["waiting"]], [holder, waiter], "ab", strict=True
    ):
        assert each.name in listed["program"]
        assert listed["node"] == node_id

    def has_waited_long():
        assert [reader.run(READ) for reader in readers] == [[[before]]] * 3
        (waiting,) = leader.status()["write_lock"]["waiting"]
        return waiting["seconds"] > max(leader.settings.proposal_timeout, LEASE) + 0.5

    wait_until(has_waited_long, "the waiter has outlasted every other time limit")
    assert holder.answer() is True
    assert [holder.run(WRITE), holder.run("COMMIT")] == [[], []]
    write(waiter)
    assert waiter.run("COMMIT") == []
    assert waiter.run(READ) == [[before + 3]]


def test_a_holder_that_is_killed_or_stopped_loses_its_lock(application):
    killed, stopped, last = map(application, "abc")
    [[before]] = stopped.run(READ)
    killed.begin(timeout=60)
    write(killed)
    killed.process.kill()
    killed.process.wait()
    stopped.begin(timeout=int(LEASE) - 1)  # too short for a lock that only lapses
    write(stopped)

    stopped.process.send_signal(signal.SIGSTOP)
    last.begin(timeout=20)
    write(last)
    assert last.run("COMMIT") == []
    stopped.process.send_signal(signal.SIGCONT)
    assert stopped.run(READ) == "WriteLockLost"
    assert stopped.run("ROLLBACK") == []
    assert stopped.run("BEGIN") == []
    assert stopped.run(READ) == [[before + 1]]


def test_a_holder_whose_node_is_killed_loses_its_lock(cluster, application):
    dying = cluster.followers[0]
    holder, waiter = application(dying.node_id), application(cluster.leader.node_id)
    [[before]] = waiter.run(READ)
    holder.begin(timeout=60)
    write(holder)
    dying.kill()
    waiter.begin(timeout=int(LEASE) - 1)  # too short for a lock that only lapses
    write(waiter)
    assert waiter.run("COMMIT") == []
    dying.start()
    assert holder.run("COMMIT") == "WriteLockLost"
    assert holder.run(READ) == [[before + 1]]
