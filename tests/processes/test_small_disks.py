"""Hosts with real disks of 100 MiB refuse what would fill them, and stay available (rule: disk space).

The disks are tmpfs mounts, so the test runs this file again in a mount namespace of its own.
"""

import os
import shutil
import subprocess
import sys

import pytest

from tests import services
from tests.hosts import HostCluster
from tests.processes.media import SETTINGS, running
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios")]

IS_IN_NAMESPACE = "RAFTLOG_TEST_IN_NAMESPACE" in os.environ
MIB = 1 << 20
STREAM = """
class Stream:
    def chunks(self):
        for number in range({chunks}):
            yield bytes(1 << 20)
        {then}
result = storage.save("stream", Stream())
"""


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
    with running(HostCluster(3, tmp_path, settings_module=SETTINGS, options={"PROPOSAL_TIMEOUT": 30})) as made:
        yield made
    for disk in disks:
        subprocess.run(["umount", "--lazy", disk], check=True)


def assert_available(cluster):
    for shell in cluster.shells.values():
        assert shell("Book.objects.create(title=os.urandom(8).hex()); result = bool(save('small', b'x'))") is True


def wait_for_no_uploads(cluster):
    directories = [host.settings.data_dir / "files/contents" for host in cluster]
    wait_until(lambda: not any(any(each.iterdir()) for each in directories), timeout=30)


@in_namespace
def test_what_would_fill_a_majority_is_refused(cluster):
    a, b, c = cluster.shells.values()
    for shell in (a, b):
        assert "No space left on device: host" in shell("save('film', bytes(60 << 20))")
    assert "No space left on device" in a(STREAM.format(chunks=200, then=""))
    wait_for_no_uploads(cluster)
    assert_available(cluster)

    rows = "Book.objects.bulk_create([Book(title=f'{n:100000}') for n in range(300)])"
    assert a(rows).startswith("TransactionTooLarge: database or disk is full")
    copy = "CREATE TABLE large AS WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 600) "
    copy += "SELECT i, zeroblob(100000) AS data FROM n"
    assert a(f"connection.cursor().execute({copy!r})").startswith("TransactionTooLarge")
    assert_available(cluster)

    # A process is killed in the middle of its upload.
    c.send(STREAM.format(chunks=10, then="os.kill(os.getpid(), 9)"))
    assert c.process.wait(60) == -9
    del cluster.shells["c"]
    wait_for_no_uploads(cluster)

    # The log takes in several times the size of the disk, because it is compacted when space runs short.
    for _ in range(60):
        assert a("storage.delete(save('short-lived', bytes(4 << 20)))") is None
    # Many uploads that each fit.
    while (result := a("save('photo', bytes(2 << 20))")) is None:
        pass
    assert "No space left on device" in result
    assert shutil.disk_usage(cluster["b"].directory).free > 4 * MIB
    for shell in (a, b):
        assert shell("for _ in range(100): Book.objects.create(title=os.urandom(8).hex())") is None
