"""The recipes of test_disaster.py on PostgreSQL, where each new cluster also needs a primary and its sequences."""

import time
from datetime import UTC, datetime

import pytest

from tests.processes.postgresql_databases import assert_equal, cluster_of, node_databases
from tests.processes.recipes import follow

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios"), pytest.mark.postgresql]

TIMEOUT = 120


def groups(host, code=""):
    """Run the code, and return the names in Django's table of groups, whose keys come from a sequence."""
    names = "print(*Group.objects.order_by('pk').values_list('name', flat=True))"
    return host.shell(f"from django.contrib.auth.models import Group\n{code}\n{names}")


def add(host, name):
    return groups(host, f"Group.objects.create(name={name!r})")


@pytest.mark.timeout(600)
def test_a_lost_majority_and_a_mistaken_delete(tmp_path, monkeypatch):
    monkeypatch.setenv("TEST_BACKUPS", str(tmp_path / "backups"))
    module = "tests.processes.backup_postgresql_settings"
    options = {"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 0.2}
    with node_databases() as server, cluster_of(server, tmp_path, module, options=options) as cluster:
        a, b, _ = cluster
        cluster.begin()
        a.manage("raft", "transfer", "b")
        add(b, "one")
        cluster.wait_all_applied(TIMEOUT)

        cluster.kill("abc")
        follow("recover", cluster)
        cluster.wait_for_leader(TIMEOUT)
        assert add(a, "two") == "one two"

        follow("backup", cluster)
        add(a, "three")
        time.sleep(1)  # log time is the leader's clock, which is near this one
        before = datetime.now(UTC)
        assert groups(a, "Group.objects.all().delete()") == ""
        written = cluster.wait_all_applied(TIMEOUT)
        cluster.wait_for(lambda found: found["a"]["backup"]["archived_index"] >= written, TIMEOUT, "all is archived")
        a.kill()
        follow("restore", cluster, {"2026-03-01 14:59:59": before.isoformat()})
        a.manage("raft", "transfer", "c")
        assert add(b, "four") == "one two three four"
        cluster.wait_all_applied(TIMEOUT)
        assert_equal(cluster, server)
