"""The project's log handlers cannot block a node, even if they need it or never return."""

import pytest

from raftlog.testing.processes import ProcessCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.processes

SETTINGS = "tests.processes.blocking_log_settings"
WRITE_AND_READ = """
import uuid
from django.contrib.sessions.models import Session
Session.objects.create(session_key=uuid.uuid4().hex, session_data="sold", expire_date="2030-01-01T00:00Z")
print(*Session.objects.values_list("session_data", flat=True), sep="\\n")
"""


def lines_after_a_write(node):
    return node.manage("shell", "--command", WRITE_AND_READ, timeout=120)


def test_a_cluster_starts_fails_over_and_stops(tmp_path):
    with ProcessCluster(3, tmp_path, settings_module=SETTINGS) as cluster:
        cluster.start()
        first = cluster.wait_for_leader(60)
        cluster.migrate()
        cluster[first].kill()
        second = cluster[cluster.wait_for_leader(60, other_than=[first])]
        wait_until(lambda: f"{second.node_id} became leader" in lines_after_a_write(second), timeout=120)
        assert second.stop(60) == 0
        assert "without waiting for the remaining threads" not in second.output()


def test_a_process_that_acts_as_the_node_writes_and_exits(tmp_path):
    with ProcessCluster(1, tmp_path, settings_module=SETTINGS) as cluster:
        host = cluster["a"]
        host.directory.mkdir(exist_ok=True)
        host.manage("migrate", timeout=120)
        assert "sold" in lines_after_a_write(host)
        assert "became leader" in lines_after_a_write(host)
