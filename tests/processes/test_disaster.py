"""A majority is gone for good, on real processes: docs/operations/recovery.md, and an old member that returns."""

import json
import shutil
import time
from datetime import UTC, datetime, timedelta

import pytest

from raftlog.client.session import ClientSession
from raftlog.commands.values import codec
from raftlog.raft.server.ports import APPLIED
from tests.hosts import HostCluster
from tests.processes.recipes import follow
from tests.waiting import wait_until

pytestmark = pytest.mark.processes

TIMEOUT = 120
DELETE = "from benchmarks.site.models import Row; Row.objects.all().delete()"
WRITE_ROW = "from datetime import timedelta; from benchmarks.site.commands import write_row; write_row"
SCHEDULE = f"{WRITE_ROW}.using(run_after=timedelta(days=1), schedule_key='k').schedule(value='scheduled')"
CANCEL = f"{WRITE_ROW}.cancel('k')"
MAKE_DUE = "from raftlog.models import ScheduledCall; assert ScheduledCall.objects.update(run_after=1) == 1"
CREATE = "Row.objects.create(id=1, value='stock')"


class Writer:
    """Rows through a node, one entry each."""

    def __init__(self, node):
        self.session = ClientSession(node.client())
        self.session.open(TIMEOUT)

    def write(self, *values):
        for value in values:
            body = codec.encode_command("bench.write_row", {"value": value})
            outcome = self.session.submit(body, TIMEOUT).wait(TIMEOUT + 1)
            assert outcome.status == APPLIED


def status(node):
    """The node's status, once it answers. On a busy machine that takes a while."""
    found = []
    wait_until(lambda: found.append(node.status()) or found[-1], f"{node.node_id} answers")
    return found[-1]


def leads_alone(cluster, node):
    cluster.wait_for(
        lambda found: (found[node.node_id] or {}).get("role") == "leader", TIMEOUT, f"{node.node_id} leads alone"
    )


def rows(node):
    return sorted(value for (value,) in node.query("SELECT value FROM bench_row"))


@pytest.fixture
def cluster(tmp_path):
    options = {"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 0.2}
    environment = {"TEST_BACKUPS": str(tmp_path / "backups")}
    with HostCluster(
        3, tmp_path, settings_module="tests.processes.backup_settings", options=options, environment=environment
    ) as cluster:
        yield cluster


@pytest.mark.timeout(600)  # some thirty processes, one after the other
def test_a_lost_majority_and_a_mistaken_delete(cluster):
    a, _, c = cluster
    cluster.begin("--run-syncdb")
    Writer(a).write("one", "two")
    cluster.wait_all_applied(TIMEOUT)
    two_of_three_hosts_are_gone_for_good(cluster, a, c)
    restored_to_the_second_before_a_delete(cluster, a, c)
    out_of_the_cluster_and_into_another(cluster, a, c)


def two_of_three_hosts_are_gone_for_good(cluster, a, c):
    former = status(a)["cluster_id"]
    cluster.kill("bc")
    a.kill()
    shown, done, _ = follow("recover", cluster)
    assert "Permanently lost: b, c" in shown
    assert "May be lost: any write acknowledged after entry" in shown
    assert "Nothing was changed" in shown
    assert "Done: the new cluster's id is" in done
    leads_alone(cluster, a)
    assert status(a)["cluster_id"] != former
    Writer(a).write("three")
    assert rows(a) == ["one", "three", "two"]
    an_old_member_is_refused(cluster, a, c)
    follow("rejoin", cluster, {"ws://10.0.0.3:8000": c.address})
    Writer(c).write("four")
    cluster.wait_all_applied(TIMEOUT)
    assert rows(c) == rows(a) == ["four", "one", "three", "two"]
    c.stop()
    c.start()
    cluster.wait_all_applied(TIMEOUT)
    assert status(c)["cluster_id"] == status(a)["cluster_id"]


def restored_to_the_second_before_a_delete(cluster, a, c):
    made, listed, verified = follow("backup", cluster)
    assert "rows in" in made
    assert "snapshot-0000" in listed
    assert "Verified:" in verified
    made_at = wait_until(lambda: status(a)["parts"]["backups"]["last_backup"]["made_at"], "a has seen the backup")
    assert f"{datetime.fromtimestamp(made_at, UTC):%Y%m%dT%H%M%S%fZ}" in made
    metric = a.manage("raft", "metrics").split("\nraftlog_last_backup_timestamp_seconds ")[1].split()[0]
    assert float(metric) == made_at
    replaced = {"/backup/now.snapshot": str(a.database.with_name("now.snapshot"))}
    made, shown, verified = follow("snapshot", cluster, replaced)
    assert "rows in" in made
    assert "bench_row" in shown
    assert "Verified:" in verified
    writer = Writer(a)
    writer.write("five", "six")
    a.shell(SCHEDULE)
    before = datetime.now(UTC) + timedelta(seconds=1)
    time.sleep(2)  # log time is the leader's clock, which is near this one
    a.shell(f"{DELETE}; {CANCEL}")
    writer.write("too late")
    written = cluster.wait_all_applied(TIMEOUT)
    assert rows(a) == ["too late"]

    def is_archived(statuses):
        return any(
            found["parts"]["backups"]["schedule"]["archived_index"] >= written for found in statuses.values() if found
        )

    cluster.wait_for(is_archived, TIMEOUT, "all is archived")
    former = status(a)["cluster_id"]
    cluster.kill("abc")
    told, *_ = follow("restore", cluster, {"2026-03-01 14:59:59": f"{before:%Y-%m-%dT%H:%M:%S.%fZ}"}, cluster_id=former)
    assert "entries after it, up to entry" in told
    assert status(a)["cluster_id"] != former
    wait_until(lambda: rows(a) == ["five", "four", "one", "six", "three", "two"], "a has what was there before")
    Writer(c).write("seven")
    cluster.wait_all_applied(TIMEOUT)
    assert rows(a) == rows(c) == ["five", "four", "one", "seven", "six", "three", "two"]
    a.shell(MAKE_DUE)  # the call that was waiting then is back
    wait_until(lambda: rows(c).count("scheduled") == 1, "the scheduled call has run")
    a.shell("from benchmarks.site.models import Row; Row.objects.filter(value='scheduled').delete()")
    cluster.wait_all_applied(TIMEOUT)


def out_of_the_cluster_and_into_another(cluster, a, c):
    """The node's database becomes a stock one, and then the first state of a new cluster."""
    known, former = rows(a), status(a)["cluster_id"]
    *_, told = follow("leave", cluster)
    cluster.kill("bc")
    assert "django.db.backends.sqlite3" in told
    assert rows(a) == known
    a.environment["RAFTLOG_BENCH_DATABASE"] = '{"ENGINE": "django.db.backends.sqlite3"}'
    a.shell(f"{DELETE}; {CREATE}")
    del a.environment["RAFTLOG_BENCH_DATABASE"]
    for node in (cluster["b"], cluster["c"]):
        shutil.rmtree(node.directory)
    adopted, *_, added = follow("adopt", cluster)
    assert "Created cluster" in adopted
    assert "Added b, c as voters" in added
    Writer(cluster["b"]).write("replicated")
    cluster.wait_all_applied(TIMEOUT)
    assert [rows(node) for node in cluster] == [["replicated", "stock"]] * 3
    assert status(a)["cluster_id"] != former


def an_old_member_is_refused(cluster, a, c):
    """The old member starts with its old directory. Its status says why the others refuse it, and what to do."""
    c.start()
    cluster.wait_for(lambda found: found["c"], TIMEOUT, "c answers")
    wait_until(lambda: "wrong cluster" in a.output(200), "a refuses c")
    wait_until(lambda: "raft recover --rejoin" in json.dumps(status(c)), "c says why it is refused")
    assert status(c)["role"] != "leader"
    assert list(status(a)["members"]) == ["a"]
    c.stop()
