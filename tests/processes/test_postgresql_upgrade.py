"""The recipe of docs/operations/upgrades.md takes three hosts, one by one, from the oldest PostgreSQL to the newest."""

import json
import os

import pytest

from tests import services
from tests.backends.postgresql import connect
from tests.processes.orm_site import WRITES
from tests.processes.postgresql_databases import assert_equal, cluster_of, node_databases
from tests.processes.recipes import follow

pytestmark = [pytest.mark.long("versions"), pytest.mark.postgresql]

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
