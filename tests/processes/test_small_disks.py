"""Hosts with real disks of 100 MiB refuse what would fill them, and stay available (rule: disk space).

The disks are tmpfs mounts, so the test runs this file again in a mount namespace of its own.
"""

import contextlib
import os
import shutil
import sqlite3
import subprocess
import sys

import pytest

from tests import services
from tests.hosts import HostCluster
from tests.processes.shell import Shell

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios")]

IS_IN_NAMESPACE = "RAFTLOG_TEST_IN_NAMESPACE" in os.environ
MIB = 1 << 20
ADD_ROWS = "Book.objects.bulk_create([Book(title=os.urandom(50_000).hex()) for _ in range({})])"  # of 100 kB each


def in_namespace(test):
    """Inside the namespace, this is the test itself. Outside it, the test passes if it passes inside."""
    if IS_IN_NAMESPACE:
        return test

    def outside(request):
        unshare = [services.program("unshare"), "--mount", *["--map-root-user"] * bool(os.getuid())]
        if subprocess.run([*unshare, "true"], check=False).returncode:
            services.missing("this user cannot create a mount namespace")
        command = [*unshare, sys.executable, "-m", "pytest", "-n0", "-p", "no:cacheprovider", request.node.nodeid]
        environment = os.environ | {"RAFTLOG_TEST_IN_NAMESPACE": "1"}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout

    return outside


@pytest.fixture
def cluster(tmp_path):
    """Host a has a large disk, so only what it hears from b and c can make it refuse."""
    disks = [tmp_path / name for name in "bc"]
    for disk in disks:
        disk.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=100m", "tmpfs", disk], check=True)
    made = HostCluster(3, tmp_path, settings_module="tests.processes.shelf_settings", options={"PROPOSAL_TIMEOUT": 30})
    with made, contextlib.ExitStack() as stack:
        made.start()
        made.shells = {node.node_id: Shell(node, stack) for node in made}
        made.wait_for_leader(timeout=120)
        made["a"].manage("migrate", "shelf", "0001", timeout=120)
        yield made
    for disk in disks:
        subprocess.run(["umount", "--lazy", disk], check=True)


def assert_available(cluster):
    for shell in cluster.shells.values():
        assert shell("Book.objects.create(title=os.urandom(8).hex())") is None


@in_namespace
def test_what_would_fill_a_majority_is_refused(cluster):
    a, b, _ = cluster.shells.values()
    for shell in (a, b):
        assert shell(ADD_ROWS.format(300)).startswith("TransactionTooLarge: database or disk is full")
    copy = "CREATE TABLE large AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 600) "
    copy += "SELECT i, zeroblob(100000) AS data FROM n"
    assert a(f"connection.cursor().execute({copy!r})").startswith("TransactionTooLarge")
    assert_available(cluster)

    # The log takes in several times the size of the disk, because it is compacted when space runs short.
    for _ in range(60):
        assert a(ADD_ROWS.format(40)) is None
        assert a("connection.cursor().execute('DELETE FROM shelf_book')") is None
    # Many transactions that each fit.
    while (result := a(ADD_ROWS.format(30))) is None:
        pass
    assert "database or disk is full" in result
    assert shutil.disk_usage(cluster["b"].directory).free > 4 * MIB
    for shell in (a, b):
        assert shell("for _ in range(100): Book.objects.create(title=os.urandom(8).hex())") is None


@in_namespace
def test_hosts_that_are_behind_keep_room_for_the_entries_that_they_have_not_applied(cluster):
    cluster["a"].manage("raft", "transfer", "a")
    cluster.wait_all_applied()
    with contextlib.ExitStack() as stack:
        for name in "bc":  # these store entries, but cannot apply them
            blocker = stack.enter_context(contextlib.closing(sqlite3.connect(cluster[name].database, timeout=30)))
            blocker.execute("BEGIN IMMEDIATE")
        while (result := cluster.shells["a"](ADD_ROWS.format(30))) is None:
            pass
    assert "database or disk is full" in result
    assert "which has yet to apply" in result
    cluster.wait_all_applied()
    assert_available(cluster)
