"""Runs guarantees/ and tools/ in each setup, on a follower of three real nodes."""

import importlib.util
import json
import subprocess
import sys
from contextlib import contextmanager, nullcontext
from pathlib import Path

import pytest

from tests import services
from tests.backends.postgresql import connect
from tests.hosts import TIMEOUT, HostCluster
from tests.processes.postgresql_databases import node_databases, recreate_database
from tests.setups.factors import GATE_SETUP, SETUPS

pytestmark = pytest.mark.processes

HERE = Path(__file__).parent
PYTEST = ("pytest", "-c", "project.ini")
PYTEST_DJANGO = (*PYTEST, "-p", "django", "-p", "raftlog.testing.pytest_plugin")
MODELS = "from tests.setups.shop.models import Account, Note\n"
REAL_ROWS = """
print([(row.pk, row.balance) for row in Account.objects.raw("SELECT * FROM shop_account ORDER BY id")])
print([(row.pk, row.text) for row in Note.objects.raw("SELECT * FROM shop_note ORDER BY id")])
"""
RUNNERS = {
    "django": ("django", "test", "--noinput", "--pattern=*_case*.py", "tests.setups.tools"),
    "pytest": (*PYTEST_DJANGO, "tools/inline_fixture.py", "tools/cluster_fixture.py"),
}
# In a run with other tests, their test databases would hide that these have not asked for any.
SEPARATE_RUNS = (
    "cluster_fixture.py::test_cluster[1]",
    "cluster_case.py::ClusterTest::test_once",
    "without_databases.py",
    "existing_databases.py",
)


def marked(setup):
    tier = [] if setup == GATE_SETUP else [pytest.mark.long("setups")]
    return pytest.param(setup, marks=[*tier, pytest.mark.xdist_group(setup)])


@contextmanager
def postgresql_environment():
    with node_databases() as (server, prefix):
        recreate_database((server, prefix), f"{prefix}_stock")
        yield {"TEST_POSTGRESQL": json.dumps(server), "TEST_POSTGRESQL_PREFIX": prefix}
        with connect(server) as admin:
            admin.execute(f"DROP DATABASE {prefix}_stock WITH (FORCE)")


@pytest.fixture(scope="module", params=[marked(setup) for setup in SETUPS])
def cluster(request, tmp_path_factory):
    setup, directory = request.param, tmp_path_factory.mktemp("setup")
    if "cachalot" in setup and importlib.util.find_spec("cachalot") is None:
        services.missing("django-cachalot is not installed (dependency group: dev)")
    with postgresql_environment() if "postgresql" in setup else nullcontext({}) as variables:
        variables |= {"SETUP": setup, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        with HostCluster(3, directory, settings_module="tests.setups.settings", environment=variables) as hosts:
            hosts.begin("--run-syncdb")
            if "stock" in setup:
                hosts.leader.manage("migrate", "--run-syncdb", "--database=replicated")
            hosts.leader.shell(MODELS + "Account.objects.create(); Note.objects.create(text='real')")
            yield hosts


def assert_passes(host, *command, **variables):
    environment = host.environment | variables
    try:
        ran = subprocess.run(
            [sys.executable, "-m", *command], cwd=HERE, env=environment, capture_output=True, text=True, timeout=TIMEOUT
        )
    except subprocess.TimeoutExpired as hung:
        pytest.fail(f"{hung}\n{(hung.stderr or b'').decode()}", pytrace=False)
    if ran.returncode or "Ran 0 tests" in ran.stderr:
        pytest.fail(ran.stdout + ran.stderr, pytrace=False)


def test_the_guarantees_hold_and_the_hosts_stay_identical(cluster):
    assert_passes(cluster.followers[0], *PYTEST, "-p", "tests.setups.fixtures", "guarantees")
    cluster.leader.manage("raft", "check-replicas")


@pytest.mark.parametrize("runner", RUNNERS)
def test_the_tests_of_a_project_pass_and_change_no_real_row(cluster, tmp_path, runner):
    assert_passes_in_isolation(cluster, RUNNERS[runner], tmp_path)


@pytest.mark.long("setups")
@pytest.mark.parametrize("cluster", [marked(GATE_SETUP)], indirect=True)
@pytest.mark.parametrize("name", SEPARATE_RUNS, ids=lambda name: name.partition(".")[0])
def test_a_test_that_runs_alone_changes_no_real_row(cluster, tmp_path, name):
    assert_passes_in_isolation(cluster, (*PYTEST_DJANGO, f"tools/{name}"), tmp_path)


def assert_passes_in_isolation(cluster, command, cache_dir):
    host = cluster.followers[0]
    before = host.shell(MODELS + REAL_ROWS)
    assert_passes(host, *command, CACHE_DIR=str(cache_dir), CONNECT_AT_STARTUP="1")
    assert host.shell(MODELS + REAL_ROWS) == before
