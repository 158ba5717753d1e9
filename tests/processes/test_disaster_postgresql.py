"""The recipes of test_disaster.py on PostgreSQL, where each new cluster also needs a primary and its sequences."""

import json
import shlex
import time
from datetime import UTC, datetime

import pytest

from raftlog.exceptions import RaftlogError
from tests.backends.postgresql import connect
from tests.hosts import HostCluster
from tests.processes.postgresql_databases import assert_equal, cluster_of, node_databases
from tests.processes.postgresql_hosts import run_sql
from tests.processes.recipes import follow
from tests.waiting import wait_until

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
        add(a, "undone")
        assert groups(a, "Group.objects.all().delete()") == ""
        written = cluster.wait_all_applied(TIMEOUT)
        cluster.wait_for(
            lambda found: found["a"]["parts"]["backups"]["schedule"]["archived_index"] >= written,
            TIMEOUT,
            "all is archived",
        )
        recovered = a.status()["cluster_id"]
        a.kill()
        follow("restore", cluster, {"2026-03-01 14:59:59": before.isoformat()}, cluster_id=recovered)
        a.manage("raft", "transfer", "c")
        assert add(b, "four") == "one two three four"
        assert groups(b, "Group.objects.filter(pk__lte=4).delete()") == "four"  # it has not got the key of "undone"
        cluster.wait_all_applied(TIMEOUT)
        assert_equal(cluster, server)


def test_a_restored_node_waits_at_an_archived_migration_that_its_server_refuses(tmp_path):
    """A restore keeps the extensions of the database that it replaces, so the migration cannot create its own."""
    module = "tests.processes.backup_postgresql_settings"
    options = {"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 3600}
    with node_databases() as (server, prefix):
        environment = {
            "TEST_POSTGRESQL": json.dumps(server),
            "TEST_POSTGRESQL_PREFIX": prefix,
            "TEST_BACKUPS": str(tmp_path / "backups"),
        }
        with HostCluster(1, tmp_path, settings_module=module, options=options, environment=environment) as cluster:
            a = cluster["a"]
            cluster.begin("contenttypes")
            a.manage("raft", "backup", "--storage", "backups")
            migration = "CREATE EXTENSION citext; CREATE TABLE customer (name citext); CREATE SEQUENCE invoice"
            run_sql(a, migration, "INSERT INTO customer VALUES ('Ada')", "SELECT nextval('invoice')")
            written = cluster.wait_all_applied(TIMEOUT)
            a.stop(TIMEOUT)
            a.manage("raft", "restore", "--storage", "backups", "--replace", "--move-aside", "all")

            def has_stopped_applying(found):
                status = found["a"]
                return status and (status["last_applied"] > written or "citext" in str(status["held_entry"]))

            a.start()
            status = cluster.wait_for(has_stopped_applying, TIMEOUT, "the archive is replayed or held")["a"]
            assert 'extension "citext" already exists' in str(status["held_entry"])
            with connect(server | {"NAME": f"{prefix}_a"}) as admin:
                admin.execute("DROP EXTENSION citext")
                cluster.wait_all_applied(TIMEOUT, index=written + 1)
                assert admin.execute("SELECT name, nextval('invoice') FROM customer").fetchall() == [("Ada", 2)]


PARTITIONS = """
CREATE TABLE event (id int, day int) PARTITION BY LIST (day);
CREATE TABLE event_1 PARTITION OF event FOR VALUES IN (1);
CREATE TABLE event_2 PARTITION OF event FOR VALUES IN (2);
INSERT INTO event VALUES (1, 1), (2, 2);
CREATE FUNCTION drop_expired(expiry timestamptz) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DROP TABLE event_1;
    IF expiry < now() THEN DROP TABLE event_2; END IF;
END $$
"""
EDITED_TABLES = """
from django.db import connections
from raftlog.apply.port import port_of
from raftlog.operations.divergence.table_sums import remainders
reader = port_of(connections["default"]).table_reader()
print([table for table, _, found in remainders(reader, lambda: None) if found.is_edit])
"""


@pytest.mark.timeout(300)
def test_a_restored_node_waits_at_a_call_that_has_another_result_and_both_ways_on_work(tmp_path):
    module = "tests.processes.backup_postgresql_settings"
    options = {"BACKUP_STORAGE": "backups", "ARCHIVE_INTERVAL": 3600}
    with node_databases() as (server, prefix):
        environment = {
            "TEST_POSTGRESQL": json.dumps(server),
            "TEST_POSTGRESQL_PREFIX": prefix,
            "TEST_BACKUPS": str(tmp_path / "backups"),
        }

        def query(sql):
            with connect(server | {"NAME": f"{prefix}_a"}) as admin:
                return admin.execute(sql).fetchall()

        def restore_and_start(*arguments):
            a.stop(TIMEOUT)
            a.manage(*arguments, "--move-aside", "all")
            a.start()

        def wait_until_held():
            found = cluster.wait_for(lambda found: found["a"] and found["a"]["held_entry"], TIMEOUT, "an entry is held")
            return found["a"]["held_entry"]

        with HostCluster(1, tmp_path, settings_module=module, options=options, environment=environment) as cluster:
            a = cluster["a"]
            cluster.begin("contenttypes")
            run_sql(a, PARTITIONS, "CREATE TABLE expiry (at timestamptz)")
            a.manage("raft", "backup", "--storage", "backups")
            run_sql(
                a,
                "INSERT INTO expiry VALUES (now() + interval '5 seconds')",
                "SELECT drop_expired(at) FROM expiry",
            )
            written = cluster.wait_all_applied(TIMEOUT)
            assert query("SELECT id FROM event") == [(2,)]
            wait_until(lambda: query("SELECT at < now() FROM expiry") == [(True,)], "the second partition has expired")

            restore = ["raft", "restore", "--storage", "backups", "--replace"]
            restore_and_start(*restore)
            held = wait_until_held()
            with pytest.raises(RaftlogError) as raised:
                a.manage("raft", "status")
            text = " ".join(str(raised.value).split())
            assert f"entry {held['index']} has another result" in text
            assert f"raft repair --accept {held['index']}" in text
            way_back = (
                f"raft restore --storage backups --cluster-id {held['cluster_id']} --to-index {held['index'] - 1}"
            )
            assert way_back in text

            a.manage("raft", "repair", "--accept", str(held["index"]), "--noinput")
            cluster.wait_all_applied(TIMEOUT, index=written + 1)
            assert query("SELECT id FROM event") == []
            a.manage("raft", "status")
            assert a.shell(EDITED_TABLES).endswith("[]")

            restore_and_start(*shlex.split(way_back), "--replace")
            cluster.wait_all_applied(TIMEOUT, index=held["index"])
            assert query("SELECT id FROM event ORDER BY id") == [(1,), (2,)]
