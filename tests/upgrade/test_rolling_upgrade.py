"""Three hosts go from the last release to the working tree under traffic, as docs/operations/upgrades.md describes."""

import json
from collections import Counter
from contextlib import closing

import pytest

from tests.upgrade import operations, postgresql_operations
from tests.upgrade.applications import Applications
from tests.upgrade.builds import extract_release
from tests.upgrade.cluster import MixedCluster
from tests.upgrade.sign_ups import SignUps

pytestmark = [pytest.mark.processes, pytest.mark.parts, pytest.mark.timeout(900)]

LONG = pytest.mark.long("upgrade")
# The engine, and the leader's build after the first and after the second host is upgraded.
RUNS = [
    pytest.param("sqlite3", ("old", "new"), id="sqlite3-old-new"),
    pytest.param("sqlite3", ("new", "old"), id="sqlite3-new-old", marks=LONG),
    pytest.param("postgresql", ("old", "new"), id="postgresql-old-new", marks=[LONG, pytest.mark.postgresql]),
    pytest.param("postgresql", ("new", "old"), id="postgresql-new-old", marks=[LONG, pytest.mark.postgresql]),
]
SCHEDULE_DISTANT_CALL = """
from datetime import timedelta
from tests.upgrade.project.commands import add_note
add_note.using(run_after=timedelta(days=30), schedule_key="distant").schedule(text="distant")
"""
PRINT_ROWS = """
import json
from tests.upgrade.project.models import Note, Tally
notes = list(Note.objects.order_by("pk").values_list("text", "pk"))
print(json.dumps({"notes": notes, "tally": Tally.objects.get().count}))
"""


@pytest.fixture(scope="module")
def released_build(tmp_path_factory):
    return extract_release(tmp_path_factory.mktemp("release"))


@pytest.fixture
def cluster(engine, released_build, tmp_path):
    with MixedCluster(tmp_path, engine, released_build) as cluster:
        yield cluster


@pytest.fixture
def applications(cluster):
    with closing(Applications(cluster)) as applications:
        yield applications


@pytest.mark.parametrize(("engine", "leader_builds"), RUNS)
def test_a_rolling_upgrade_fails_no_request_and_loses_no_write(cluster, applications, leader_builds):
    a, b, c = cluster
    first_backup = start_released_cluster(cluster, applications)
    sign_ups = SignUps()
    sign_ups.add(a, "released")

    for host, leader_build, joining in zip((c, b), leader_builds, "de", strict=True):
        upgrade(cluster, applications, host)
        applications.start(host, cluster.old)  # like a worker that has not been restarted yet
        leader = host if leader_build == "new" else a
        operations.make_leader(cluster, leader)
        applications.wait_for_round()
        operate_mixed_cluster(cluster, leader, joining)
        sign_ups.add(leader, f"led-by-{leader_build}")
        other = cluster.host_with(cluster.other_than(leader.build))
        sign_ups.repeat(other)
        sign_ups.read(other, f"led-by-{leader_build}")
        applications.wait_for_round()
        applications.stop(host)
        applications.start(host, cluster.new)

    upgrade(cluster, applications, a)
    sign_ups.add_encrypted(cluster, a)
    sign_ups.repeat(b)
    sign_ups.read(b, "upgraded")
    applications.wait_for_round()
    for host in cluster:
        applications.stop(host)
    cluster.wait_until(lambda: waiting_calls(a) == ["distant"], "the calls that are due have run")
    rows = rows_of(a)
    assert_each_write_took_effect_once(rows, applications.rounds(), schedule_runs=len(leader_builds))
    assert a.raft("check-replicas")["identical"] == ["a", "b", "c"]

    restore(cluster, a, first_backup)
    assert rows_of(a) == rows
    assert waiting_calls(a) == ["distant"]
    cluster.assert_no_failure()


def start_released_cluster(cluster, applications):
    """Returns the name of a backup that the released build has made before the traffic began."""
    host = cluster["a"]
    cluster.start()
    cluster.wait_for_status(host, lambda report: report["can_write"], "the cluster has formed")
    host.manage("migrate")
    host.shell(SCHEDULE_DISTANT_CALL)
    backup = host.raft("backup", "--storage", "backups")["name"]
    for each in cluster:
        applications.start(each, cluster.old)
    applications.wait_for_round()
    return backup


def upgrade(cluster, applications, host):
    host.raft("drain", "--grace=0")  # there is no load balancer to wait for
    applications.stop(host)
    assert host.stop(timeout=60) == 0
    host.install(cluster.new)
    host.start()
    host.manage("migrate")
    applications.start(host, cluster.new)
    host.raft("drain", "--undo", "--grace=0")
    assert cluster.wait_until_healthy(host)["unapplied_migrations"] == []


def operate_mixed_cluster(cluster, leader, joining):
    operations.inspect_cluster(cluster, leader)
    operations.inspect_node(cluster, leader)
    operations.run_schedule(cluster, leader)
    operations.add_and_remove_host(cluster, leader, joining)
    operations.back_up_and_verify(cluster, leader)
    operations.vacuum_follower(cluster, leader)
    if cluster.engine == "postgresql":
        host = cluster.host_with(cluster.other_than(leader.build))
        postgresql_operations.create_index_concurrently(cluster, host, f"index_of_{host.build.name}_build")
        postgresql_operations.grant_to_new_role(cluster, host, leader, f"role_of_{host.build.name}_build")


def restore(cluster, host, backup):
    """Stop the cluster, and restore this backup and the archive, to which both builds have written, on one host."""
    committed = cluster.wait_until_healthy(host)["commit_index"]
    cluster.wait_for_status(host, lambda report: archived_index(report) >= committed, "every entry is archived")
    cluster.assert_no_failure()
    cluster.kill_all()
    host.raft("restore", "--storage", "backups", "--backup", backup, "--replace", "--noinput", "--move-aside=all")
    host.start()
    cluster.wait_for_status(host, _has_applied_everything, "the restored node has applied the archive")
    host.manage("migrate")


def archived_index(report):
    return max(row["parts"]["backups"]["schedule"]["archived_index"] or 0 for row in report["members"])


def _has_applied_everything(report):
    return report["can_write"] and all(row["last_applied"] == row["last_index"] for row in report["members"])


def waiting_calls(host):
    return [call["key"] for call in host.raft("scheduled")["calls"]]


def rows_of(host):
    return json.loads(host.shell(PRINT_ROWS))


def assert_each_write_took_effect_once(rows, rounds, schedule_runs):
    written = [note for each in rounds for note in each["notes"].items()]
    expected = {text: 1 for text, _ in written} | {"leap day": schedule_runs}
    assert Counter(text for text, _ in rows["notes"]) == expected
    stored = dict(rows["notes"])
    assert [(text, key) for text, key in written if key not in (None, stored[text])] == []
    assert rows["tally"] == len(rounds)
