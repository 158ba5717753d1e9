"""Sequences on three real nodes, with the leader killed while they are used."""

import json
import subprocess
import sys

import pytest

from tests.hosts import HostCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.processes

EACH = 40  # invoices of each application


def rows(node, sql):
    return node.query(sql)


def start_worker(node):
    return subprocess.Popen(
        [sys.executable, "-m", "tests.contrib.invoices.worker", node.node_id, str(EACH)],
        env=node.environment,
        stdout=subprocess.PIPE,
        text=True,
    )


def test_numbers_have_no_gap_though_the_leader_is_killed(tmp_path):
    with HostCluster(3, tmp_path, settings_module="tests.contrib.invoices_settings") as cluster:
        cluster.start()
        leader = cluster[cluster.wait_for_leader(timeout=30)]
        other = next(node for node in cluster if node is not leader)
        leader.manage("migrate", "--run-syncdb", "--verbosity=0", timeout=120)
        cluster.wait_all_applied(60)
        workers = [start_worker(node) for node in cluster]
        try:
            wait_until(lambda: rows(other, "SELECT count(*) FROM invoices_invoice")[0][0] >= EACH)
            leader.kill()
            cluster.wait_for_leader(30, other_than=[leader.node_id])
            leader.start()
            reports = [json.loads(worker.communicate(timeout=90)[0]) for worker in workers]
        finally:
            for worker in workers:
                worker.kill()
                worker.wait()
        cluster.wait_all_applied(60)
        acknowledged = {token: number for each in reports for token, number in each["acknowledged"].items()}
        assert len(acknowledged) == 3 * EACH
        for node in cluster:
            issued = dict(rows(node, "SELECT token, number FROM invoices_invoice"))
            # No number is missing or doubled. All acknowledged invoices are there. Any others have unknown outcomes.
            assert sorted(issued.values()) == list(range(1, len(issued) + 1))
            assert issued.items() >= acknowledged.items()
            assert len(issued) <= len(acknowledged) + sum(each["unsure"] for each in reports)
            assert rows(node, "SELECT last FROM raftlog_sequences_sequence") == [(len(issued),)]
