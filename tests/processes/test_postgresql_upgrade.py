"""docs/operations/upgrade-postgresql.md takes three hosts, one by one, from the oldest PostgreSQL to the newest."""

import json
import os

import pytest

from tests import services
from tests.backends.postgresql import connect
from tests.processes.orm_site import WRITES
from tests.processes.postgresql_databases import assert_equal, cluster_of, node_databases
from tests.processes.recipes import follow

pytestmark = [pytest.mark.long("versions"), pytest.mark.postgresql]

# From PostgreSQL 17 on, ALL includes MAINTAIN, which a dump then lists among the remaining privileges.
SOME_PRIVILEGES = """
from django.db import connection
for sql in (
    "GRANT ALL ON django_session TO PUBLIC",
    "REVOKE DELETE ON django_session FROM PUBLIC",
    "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC",
    "ALTER DEFAULT PRIVILEGES REVOKE UPDATE ON TABLES FROM PUBLIC",
):
    connection.cursor().execute(sql)
"""
NEEDS_18 = """
from django.db import connection
connection.cursor().execute("CREATE TABLE doubled (n int, twice int GENERATED ALWAYS AS (2 * n) VIRTUAL)")
"""


def test_hosts_move_to_a_later_major_version_while_the_others_serve(tmp_path):
    port, programs = services.newest_postgresql()
    with (
        node_databases() as old,
        node_databases(PORT=port, USER="postgres") as new,
        cluster_of(old, tmp_path) as cluster,
    ):
        with connect(old[0]) as raw:
            if raw.info.server_version >= 180_000:
                services.missing("PGPORT must be that of an older server")
        rounds = iter(range(1, 99))

        def write_on(node_id):
            code = WRITES.format(node=node_id, round=(number := next(rounds)))
            assert f"total 2000 {10 * number}" in cluster[node_id].shell(code)

        def point_to_new_server(node_id):
            path = programs + os.pathsep + os.environ["PATH"]
            cluster[node_id].environment |= {"TEST_POSTGRESQL": json.dumps(new[0]), "PATH": path}

        cluster.begin()
        write_on("a")
        point_to_new_server("a")
        follow("upgrade-postgresql", cluster, on="a")  # it replays its log
        write_on("a")
        write_on("c")
        cluster["b"].manage("raft", "compact", "--noinput", timeout=120)
        point_to_new_server("b")
        follow("upgrade-postgresql", cluster, on="b")
        assert "with a snapshot" in cluster["b"].log_file.read_text()

        # A host that is still on the old version may need a snapshot from the new one.
        cluster["c"].stop()
        cluster["a"].shell(SOME_PRIVILEGES)
        cluster["c"].manage("raft", "repair", "--database", "--from-peers", "--noinput")
        cluster["c"].start()
        cluster.wait_all_applied(timeout=60)
        assert "with a snapshot" in cluster["c"].log_file.read_text()
        cluster["c"].manage("raft", "check-replicas")

        # The page warns of this. The last host is back once it is upgraded.
        cluster["a"].manage("raft", "transfer", "a", timeout=60)
        cluster["a"].shell(NEEDS_18)
        point_to_new_server("c")
        follow("upgrade-postgresql", cluster, on="c")
        write_on("c")
        cluster.wait_all_applied(timeout=90)
        assert_equal(cluster, new)
        assert [(status["divergence"], status["warnings"]) for status in cluster.statuses().values()] == [
            (None, [])
        ] * 3
