"""The recipes for pg_partman, pg_repack and pg_cron in docs/howto/recipes.md, with the code that the page shows."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests import services
from tests.hosts import TIMEOUT
from tests.processes.postgresql_hosts import DATABASE, PostgresqlCluster, run_sql
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios"), pytest.mark.postgresql]

PAGE = Path(__file__).parents[2] / "docs" / "howto" / "recipes.md"
RECIPES = dict(re.findall(r"<!-- recipe: ([\w-]+) -->\n```\w+\n(.*?)```", PAGE.read_text(), re.DOTALL))
PARTITIONS = "SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = 'event'::regclass ORDER BY 1"


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    for name in ("cron", "partman", "repack"):
        services.program(services.PACKAGES[f"postgresql-15-{name}"])
    with PostgresqlCluster(3, tmp_path_factory.mktemp("maintenance")) as cluster:
        for host in cluster:
            host.server.configure("shared_preload_libraries = 'pg_cron'", "cron.host = '127.0.0.1'", "autovacuum = off")
            host.server.restart()
        cluster.start()
        run_sql(cluster.wait_for_primary(), "CREATE TABLE shop_item (n int PRIMARY KEY)")
        yield cluster


@pytest.fixture
def cluster(running):
    running.wait_all_applied(TIMEOUT)
    yield running
    running.wait_all_applied(TIMEOUT)
    running.leader.manage("raft", "check-replicas")
    assert not any("snapshot" in host.log_file.read_text() for host in running)


def test_pg_partman(cluster):
    host = cluster.followers[0]
    run_sql(
        host,
        RECIPES["partman-setup"],
        "INSERT INTO event VALUES (1, now() - interval '1 day'), (2, now())",
        "UPDATE partman.part_config SET premake = 2, retention = '1 second', retention_keep_table = false",
    )
    before = cluster.leader.query(PARTITIONS)
    host.shell(RECIPES["partman-maintenance"])
    run_sql(host, "INSERT INTO event VALUES (3, now() + interval '2 days')")
    cluster.wait_all_applied(TIMEOUT)
    for each in cluster:
        assert each.query(PARTITIONS) == cluster.leader.query(PARTITIONS) != before
        assert each.query("SELECT id FROM event ORDER BY id") == [(2,), (3,)]


@pytest.mark.parametrize("role", ["primary", "follower"])
def test_pg_repack_beside_writes_and_a_migration(cluster, role):
    host = cluster.leader if role == "primary" else cluster.followers[0]
    setup = RECIPES["repack-setup"]
    run_sql(host, setup, "DELETE FROM shop_item", "INSERT INTO shop_item VALUES (1)")
    cluster.wait_all_applied(TIMEOUT)
    _, _, *arguments = shlex.split(RECIPES["repack-run"])
    program = services.program(services.PACKAGES["postgresql-15-repack"])
    command = [program, *arguments, "--host=127.0.0.1", f"--port={host.server.port}", "--username=postgres"]

    with host.server.connect(DATABASE) as older:
        older.execute("BEGIN; SELECT txid_current()")  # pg_repack waits for this transaction before it ends
        repack = subprocess.Popen(command)
        wait_until(lambda: host.query("SELECT FROM pg_tables WHERE tablename ~ '^table_'"), "it has copied the table")
        migration = f"CREATE TABLE beside_{role} (id int)"
        run_sql(host, "INSERT INTO shop_item VALUES (2)", migration, "INSERT INTO shop_item VALUES (3)")
        cluster.wait_all_applied(TIMEOUT)
    assert repack.wait(TIMEOUT) == 0

    run_sql(host, "INSERT INTO shop_item VALUES (4)")
    cluster.wait_all_applied(TIMEOUT)
    for each in cluster:
        assert each.query("SELECT n FROM shop_item ORDER BY n") == [(1,), (2,), (3,), (4,)]


def test_pg_cron(cluster):
    for host in cluster:
        with host.server.connect() as admin:
            admin.execute(RECIPES["pg-cron"])
    analyzed = "SELECT FROM pg_stat_user_tables WHERE relname = 'shop_item' AND analyze_count > 0"
    wait_until(lambda: all(host.query(analyzed) for host in cluster), "the job has run on each server", 150)
