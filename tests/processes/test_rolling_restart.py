"""Processes on all hosts save and read while the nodes restart one at a time. No request fails, and none is stale."""

import json
import subprocess
import sys

import pytest

from tests.hosts import HostCluster
from tests.marks import VENDORS
from tests.processes.postgresql_databases import cluster_of, node_databases
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

# Each process notes its last acknowledged save in a file, which the others must then find in their own database.
WORKER = """
import json, os, pathlib, sys, time
import django
django.setup()
from django.db import close_old_connections, transaction
from demo_site.bank.models import Account
directory, me = pathlib.Path(sys.argv[1]), sys.argv[2]
saves, failures = 0, []
while not (directory / "stop").exists():
    try:
        close_old_connections()
        acknowledged = [path.read_text() for path in directory.glob("*.saved")]
        assert Account.objects.filter(name__in=acknowledged).count() == len(acknowledged), "stale"
        with transaction.atomic():
            Account.objects.create(name=f"{me}-{saves}", balance=0, paid_in=0)
        (directory / f"{me}.new").write_text(f"{me}-{saves}")
        os.replace(directory / f"{me}.new", directory / f"{me}.saved")
    except Exception as error:
        failures.append(repr(error))
    saves += 1
    time.sleep(0.02)
print(json.dumps({"failures": failures, "missing": saves - Account.objects.filter(name__startswith=me).count()}))
"""
OPTIONS = {"PROPOSAL_TIMEOUT": 120}  # a busy machine may need more than the default to start a node


@pytest.fixture(params=VENDORS)
def cluster(request, tmp_path):
    if request.param == "sqlite":
        with HostCluster(3, tmp_path, settings_module="tests.processes.orm_settings", options=OPTIONS) as made:
            yield made
    else:
        with node_databases() as server, cluster_of(server, tmp_path, options=OPTIONS) as made:
            yield made


def test_a_rolling_restart_costs_no_request(cluster, tmp_path):
    cluster.begin("bank")
    workers = [
        subprocess.Popen(
            [sys.executable, "-c", WORKER, tmp_path, node.node_id], env=node.environment, stdout=subprocess.PIPE
        )
        for node in cluster
    ]

    def wait_for_a_save_on_every_host():
        before = {path: path.read_text() for path in tmp_path.glob("*.saved")}
        wait_until(lambda: sum(path.read_text() != before.get(path) for path in tmp_path.glob("*.saved")) == 3)

    try:
        wait_for_a_save_on_every_host()
        for node in cluster:  # whichever node leads, its turn comes
            assert node.stop() == 0
            node.start()
            wait_for_a_save_on_every_host()
        (tmp_path / "stop").touch()
        reports = [json.loads(worker.communicate(timeout=120)[0]) for worker in workers]
    finally:
        for worker in workers:
            worker.kill()
            worker.communicate()
    assert reports == 3 * [{"failures": [], "missing": 0}]
