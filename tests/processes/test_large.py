"""Large statements and transactions on three real nodes, some of which die meanwhile (rule: fragments)."""

import contextlib
import json
import subprocess
import sys

import pytest

from tests.hosts import HostCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

ROWS = 12_000  # above the threshold for a large statement
# Imports the rows in one transaction. It stops before the fragment numbered `stop`, until it reads a line.
IMPORT = """
import itertools, sys
from django.db import connection, transaction
from raftlog.apply.transactions import fragments

fragments.FRAGMENT_BYTES = 100_000
connection.ensure_connection()
log, numbers = connection.local_transaction.log, itertools.count()
commit = log.commit

def stopping(*arguments):
    if next(numbers) == {stop}:
        print("stopped", flush=True)
        sys.stdin.readline()
    return commit(*arguments)

log.commit = stopping
with transaction.atomic(), connection.cursor() as cursor:
    rows = [(f"{name} {{n:090}}",) for n in range({rows})]
    cursor.executemany("INSERT INTO shelf_book (title, hits) VALUES (%s, 0)", rows)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with HostCluster(3, tmp_path_factory.mktemp("large"), settings_module="tests.processes.shelf_settings") as made:
        made.begin("shelf", "0001")
        yield made


def query(node, sql):
    return node.query(sql)[0][0]


def counts(cluster, name):
    cluster.wait_all_applied(timeout=120)
    return {query(node, f"SELECT count(*) FROM shelf_book WHERE title LIKE '{name} %'") for node in cluster.running}


@contextlib.contextmanager
def stopped_import(node, name, stop):
    command = [sys.executable, "-m", "django", "shell", "-v", "0", "-c", IMPORT.format(name=name, rows=ROWS, stop=stop)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=node.environment, text=True, **pipes) as process:
        try:
            assert process.stdout.readline() == "stopped\n"
            yield process
        finally:
            process.kill()


def test_a_transaction_commits_whole_although_the_leader_dies_between_its_fragments(cluster):
    leader = cluster[cluster.wait_for_leader(timeout=60)]
    origin = next(node for node in cluster if node is not leader)
    with stopped_import(origin, "kept", stop=5) as process:
        assert counts(cluster, "kept") == {0}
        leader.kill()
        process.communicate("\n", timeout=120)
        assert process.returncode == 0
    leader.start()
    assert counts(cluster, "kept") == {ROWS}
    assert {query(node, "SELECT count(*) FROM raftlog_fragments") for node in cluster} == {0}


def test_a_process_that_dies_between_its_fragments_leaves_no_rows_and_no_lock(cluster):
    with stopped_import(cluster["b"], "lost", stop=5):
        pass
    code = "from tests.processes.shelf.models import Book; Book.objects.create(title='after it')"
    cluster["c"].shell(code)
    assert (counts(cluster, "lost"), counts(cluster, "after")) == ({0}, {1})


def test_a_large_update_is_a_small_entry_and_the_scan_establishes_the_checksum_afterwards(cluster):
    code = f"""
from django.db import connection
from django.db.models import F
from tests.processes.shelf.models import Book
connection.cursor().executemany("INSERT INTO shelf_book (title, hits) VALUES (%s, 1)", [(n,) for n in range({ROWS})])
print(Book.objects.filter(hits=1).update(hits=F("hits") + 1))
"""
    assert cluster["a"].shell(code) == str(ROWS)
    cluster.wait_all_applied(timeout=120)
    assert {query(node, "SELECT sum(hits) FROM shelf_book") for node in cluster} == {2 * ROWS}

    def entries():
        return [json.loads(line) for line in cluster["a"].manage("raft", "log", "--json").splitlines()]

    def with_operation(name):
        return [each for each in entries() if name in [change["operation"] for change in each.get("changes", ())]]

    assert with_operation("statement")[-1]["bytes"] < 300
    wait_until(lambda: with_operation("checksum"), "the checksum is established", timeout=120)
    cluster["b"].manage("raft", "check-replicas", timeout=120)
