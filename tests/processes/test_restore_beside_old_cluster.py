"""A restored cluster replaces the old one, or runs beside it. On real processes, with both engines."""

import contextlib
import json
import urllib.error
import urllib.request
from datetime import UTC, datetime

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import TIMEOUT, HostCluster
from tests.marks import VENDORS
from tests.processes.postgresql_databases import cluster_of, node_databases
from tests.processes.recipes import change_settings, follow
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios"), pytest.mark.timeout(600)]

IMPORTS = """
from datetime import timedelta
from benchmarks.site.commands import write_row
from benchmarks.site.models import Row
from raftlog.models import ScheduledCall
"""
MAKE_DUE = "assert ScheduledCall.objects.update(run_after=1) == 1"
MODEL = """
from django.db import connection, models

class Voucher(models.Model):
    class Meta:
        app_label = "later"
"""
RELEASE = f"""{MODEL}
with connection.schema_editor() as editor:
    editor.create_model(Voucher)
    print(Voucher.objects.create().pk, Voucher.objects.create().pk)
"""
# SQLite rebuilds the table for this field, and would continue after its highest row.
REBUILD = f"""{MODEL}
Voucher.objects.all().delete()
field = models.IntegerField(default=1)
field.contribute_to_class(Voucher, "value")
with connection.schema_editor() as editor:
    editor.add_field(Voucher, field)
print(Voucher.objects.create().pk)
"""


@pytest.fixture(params=VENDORS)
def cluster(request, tmp_path, monkeypatch):
    monkeypatch.setenv("TEST_BACKUPS", str(tmp_path / "backups"))
    options = {"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 0.2}
    with contextlib.ExitStack() as stack:
        if request.param == "sqlite":
            made = HostCluster(3, tmp_path, settings_module="tests.processes.backup_settings", options=options)
        else:
            server = stack.enter_context(node_databases())
            made = cluster_of(server, tmp_path, "tests.processes.backup_postgresql_settings", options=options)
        yield stack.enter_context(made)


def rows(host, code=""):
    """Run the code, and return the values of all rows."""
    return host.shell(f"{IMPORTS}\n{code}\nprint(*sorted(Row.objects.values_list('value', flat=True)))")


def write(host, value):
    return rows(host, f"Row.objects.create(value={value!r})")


def has_stopped_serving(status):
    return status and any("a restore on a has replaced" in problem["text"] for problem in status["problems"])


def is_archived(status):
    return status and status["parts"]["backups"]["schedule"]["archived_index"] >= status["commit_index"]


def assert_out_of_service(host):
    with pytest.raises(urllib.error.HTTPError, match="503") as refusal:
        urllib.request.urlopen(f"{host.http_address}/raft/readyz")
    refusal.value.close()
    for code in ("Row.objects.create(value='lost')", "write_row(value='lost')", "Row.objects.count()"):
        with pytest.raises(RaftlogError, match="a restore on a has replaced"):
            host.shell(IMPORTS + code)


@pytest.mark.parametrize("is_emptied", [False, True])
def test_old_members_stop_serving_until_the_operator_decides(cluster, tmp_path, is_emptied):
    a, b, c = cluster
    cluster.begin("--run-syncdb")
    write(a, "1")
    a.manage("raft", "backup", str(tmp_path / "file"))
    a.stop()
    write(b, "2")
    restore = ["raft", "restore", str(tmp_path / "file"), "--replace", "--move-aside", "all"]
    with pytest.raises(RaftlogError, match="second cluster"):
        a.manage(*restore)
    cluster.kill("bc")
    if is_emptied:
        a.manage("raft", "recover", "--rejoin", "--move-aside", "all")
    a.manage(*restore)
    for host in cluster:
        host.start()
    cluster.wait_for(lambda found: all(has_stopped_serving(found[name]) for name in "bc"), TIMEOUT, "b and c notice")
    assert_out_of_service(b)
    assert_out_of_service(c)
    assert write(a, "3") == "1 3"
    assert "--ignore-restore" in b.manage("raft", "status")

    cluster.kill("abc")
    b.start()
    assert has_stopped_serving(cluster.wait_for(lambda found: found["b"], TIMEOUT, "b answers")["b"])
    b.stop()

    follow("ignore-restore", cluster, {"ws://10.0.0.1:8000": a.address})
    assert write(a, "4") == "1 2 4"


def test_a_drill_runs_no_scheduled_call_and_writes_no_backup(cluster, tmp_path):
    production, spare, added = cluster
    change_settings(production, MEMBERS={"a": production.address})
    for host in (spare, added):
        change_settings(host, MEMBERS={"b": spare.address}, ADDRESS=host.address, BACKUP_INTERVAL=1)
    production.start()
    cluster.wait_for_leader(TIMEOUT)
    production.manage("migrate", "--run-syncdb")
    rows(production, "write_row.using(run_after=timedelta(days=1)).schedule(value='reminder')")
    made = json.loads(production.manage("raft", "backup", "--storage", "backups", "--json"))

    *_, status = follow("drill", cluster, on="b")
    assert "restore drill" in status
    rows(spare, MAKE_DUE)
    added.start()
    cluster.wait_for(lambda found: found["c"], TIMEOUT, "c answers")
    spare.manage("raft", "add", "c", added.address)
    spare.manage("raft", "transfer", "c")
    with pytest.raises(RaftlogError, match="restore drill"):
        added.manage("raft", "backup", "--storage", "backups")

    rows(production, MAKE_DUE)
    wait_until(lambda: rows(production) == "reminder", "production has run the call, which became due later there")
    assert rows(added, "write_row(value='direct')") == "direct"
    assert [path.name for path in tmp_path.glob("backups/*/*")] == [made["cluster_id"]]

    cluster.kill("abc")
    again = ["raft", "restore", "--storage", "backups", "--drill", "--replace", "--move-aside", "all"]
    assert "id is drill-" in spare.manage(*again)
    assert "id is drill-" in added.manage("raft", "recover", "--execute", "--noinput")
    with pytest.raises(RaftlogError, match="Run the drill on a spare host"):
        production.manage(*again)


def test_deleted_rows_are_fetched_from_a_drill_while_the_site_keeps_running(cluster, tmp_path):
    production, spare, _ = cluster
    for host in (production, spare):
        change_settings(host, MEMBERS={host.node_id: host.address})
    production.start()
    cluster.wait_for_leader(TIMEOUT)
    production.manage("migrate", "--run-syncdb")
    production.manage("raft", "backup", "--storage", "backups")
    for value in ("deleted", "lost", "outdated"):
        write(production, value)
    before = datetime.now(UTC).isoformat()
    rows(production, "Row.objects.exclude(value='outdated').delete(); Row.objects.update(value='updated')")
    write(production, "later")
    wait_until(lambda: is_archived(production.status()), "the deletion is archived")

    words = {"2026-03-01 14:59:59": before, "shop.Order": "bench.Row", "17,18": "1,2"}
    words["orders.json"] = str(tmp_path / "orders.json")
    follow("fetch-rows", cluster, words, on="b")
    follow("load-rows", cluster, words)
    assert rows(production) == "deleted later lost updated"


def test_a_host_that_has_joined_the_restored_cluster_skips_the_used_keys(cluster, tmp_path):
    a, b, c = cluster
    cluster.begin("--run-syncdb")
    a.manage("raft", "backup", str(tmp_path / "file"))
    assert a.shell(RELEASE) == "1 2"
    cluster.wait_all_applied(TIMEOUT)
    cluster.kill("abc")
    a.manage("raft", "restore", str(tmp_path / "file"), "--replace", "--move-aside", "all")
    for host in (b, c):
        host.manage("raft", "recover", "--rejoin", "--move-aside", "all")
    cluster.start()
    cluster.wait_for(lambda found: all(found.values()), TIMEOUT, "all nodes are up")
    a.manage("raft", "add")

    assert b.shell(RELEASE) == "3 4"
    a.manage("raft", "transfer", "c")
    assert int(c.shell(f"{MODEL}\nprint(Voucher.objects.create().pk)")) > 4
    assert int(c.shell(REBUILD)) > 2
    a.manage("raft", "check-replicas")
