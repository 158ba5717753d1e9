"""As test_orm, on three PostgreSQL databases."""

import pytest

from tests.backends.postgresql import connect
from tests.processes.orm_site import SMALL, WRITES
from tests.processes.postgresql_databases import assert_equal, cluster_of, recreate_database, server

__all__ = ["server"]  # the fixture

pytestmark = [pytest.mark.processes, pytest.mark.postgresql]


def test_an_unmodified_project_survives_the_loss_of_its_leader(tmp_path, server):
    with cluster_of(server, tmp_path, options=SMALL) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader(timeout=60)
        cluster["a"].manage("migrate", timeout=240)
        others = [node for node in cluster if node.node_id != leader]

        def run(node, number):
            return node.shell(WRITES.format(node=node.node_id, round=number))

        assert "total 2000 10" in run(cluster[leader], 1)
        assert "total 2000 20" in run(others[0], 1)
        cluster[leader].kill()
        cluster.wait_for_leader(timeout=60, other_than=[leader])
        assert "total 2000 30" in run(others[1], 2)
        cluster[leader].start()
        cluster.wait_all_applied(timeout=90)
        assert_equal(cluster, server)
        # A database that is dropped under a running node is filled again.
        recreate_database(server, f"{server[1]}_{leader}")
        cluster.wait_for(
            lambda said: "bringing it up to date" in cluster[leader].log_file.read_text(), 60, "it is noticed"
        )
        cluster.wait_all_applied(timeout=90)
        assert_equal(cluster, server)
        assert "total 2000 40" in run(cluster[leader], 3)
        statuses = cluster.statuses().values()
        assert [(status["divergence"], status["warnings"]) for status in statuses] == [(None, [])] * 3
        # An owner who switches the capture off on purpose is found by the next scan, with which a node starts.
        victim = cluster.wait_for_leader(timeout=60)
        with connect({**server[0], "NAME": f"{server[1]}_{victim}"}) as raw:
            raw.execute("SET raftlog.capture = off")
            raw.execute("UPDATE bank_account SET balance = balance + 1 WHERE name = 'x'")
        cluster[victim].stop()
        cluster[victim].start()
        cluster.wait_for(lambda said: bool(said[victim] and said[victim]["divergence"]), 60, "it says that it differs")
        found = cluster[victim].status(timeout=10)["divergence"]
        assert (found["cause"], found["tables"]) == ("not by an entry", ["bank_account"])
        (row,) = found["rows"]
        assert row["columns"] == ["balance"]
        cluster.wait_for_leader(timeout=60, other_than=[victim])
