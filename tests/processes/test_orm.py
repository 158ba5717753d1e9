"""A stock project on three real nodes: migrations, the ORM and atomic blocks, with the leader killed in between.

This is the one cluster of processes in the first tier.
"""

from tests.hosts import HostCluster
from tests.processes.orm_site import WRITES, contents


def all_in_sync(statuses, index):
    return all(
        status is not None and [at >= index for at in status["fingerprint"]["in_sync"].values()] == [True, True]
        for status in statuses.values()
    )


def test_an_unmodified_project_survives_the_loss_of_its_leader(tmp_path):
    with HostCluster(3, tmp_path, settings_module="tests.processes.orm_settings") as cluster:
        cluster.start()
        leader = cluster.wait_for_leader(timeout=30)
        cluster["a"].manage("migrate", timeout=120)
        others = [node for node in cluster if node.node_id != leader]

        def run(node, number):
            return node.shell(WRITES.format(node=node.node_id, round=number))

        assert "total 2000 10" in run(cluster[leader], 1)
        assert "total 2000 20" in run(others[0], 1)
        cluster[leader].kill()
        cluster.wait_for_leader(timeout=30, other_than=[leader])
        assert "total 2000 30" in run(others[1], 2)
        cluster[leader].start()
        cluster.wait_all_applied(timeout=60)
        found = [contents(node) for node in cluster]
        assert found[0] == found[1] == found[2]
        assert "total 2000 40" in run(cluster[leader], 3)
        index = cluster.wait_all_applied(timeout=60)
        # Nobody raised an alarm, and all have been compared since.
        for status in cluster.wait_for(
            lambda found: all_in_sync(found, index), 60, "all found each other in sync"
        ).values():
            assert (status["divergence"], status["differing_peers"], status["warnings"]) == (None, {}, [])
