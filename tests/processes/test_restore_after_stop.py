"""An orderly stop of all nodes archives every acknowledged write, however long ARCHIVE_INTERVAL is."""

import json
import signal

import pytest

from tests.hosts import HostCluster

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

TIMEOUT = 120
WRITE_AND_DELETE = """
import datetime, time
from benchmarks.site.models import Row
for number in range(30):
    Row.objects.create(value=number)
time.sleep(0.5)  # log time may differ a little from this host's clock
print(datetime.datetime.now(datetime.UTC).isoformat())
time.sleep(0.5)
Row.objects.all().delete()
"""
COUNT = "from benchmarks.site.models import Row; print(Row.objects.count())"


@pytest.mark.parametrize("order", ["leader first", "leader last", "all at once"])
def test_the_moment_before_the_last_write_can_be_restored(tmp_path, order):
    cluster = HostCluster(
        3,
        tmp_path,
        settings_module="tests.processes.backup_settings",
        options={"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 3600},
        environment={"TEST_BACKUPS": str(tmp_path / "backups")},
    )
    with cluster:
        cluster.begin("--run-syncdb")
        a = cluster["a"]
        a.manage("raft", "backup", "--storage", "backups")
        moment = a.shell(WRITE_AND_DELETE).split()[-1]
        leader = cluster.wait_for_leader(TIMEOUT)
        if order == "all at once":
            for node in cluster:
                node.process.send_signal(signal.SIGTERM)
        for node in sorted(cluster, key=lambda node: node.node_id == leader, reverse=order == "leader first"):
            node.stop(TIMEOUT)
        assert json.loads(a.manage("raft", "backup", "--storage", "backups", "--list", "--json"))["histories"] == []
        a.manage("raft", "restore", "--storage", "backups", "--to-time", moment, "--replace", "--move-aside", "all")
        a.start()
        cluster.wait_for_leader(TIMEOUT)
        assert a.shell(COUNT).split()[-1] == "30"
