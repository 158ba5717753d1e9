"""The tests provoke each failure of the table in docs/operations, on three real nodes. `raft status` prints the
table's commands for the failure, and they repair it."""

import pytest

from tests.hosts import HostCluster
from tests.processes.failures import directories, members, processes
from tests.processes.failures.operator import Operator
from tests.processes.failures.provoked import PROVOKED
from tests.processes.failures.table import read_table
from tests.torture.disk_faults import ENVIRONMENT_VARIABLE

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

FAILURES = read_table()


def test_the_table_names_what_is_provoked():
    assert sorted(failure.title for failure in FAILURES) == sorted(PROVOKED)
    assert len(FAILURES) >= 25
    assert {directories.__name__, members.__name__, processes.__name__} == {
        made.__module__ for made in PROVOKED.values()
    }


@pytest.fixture(scope="module")
def operators(tmp_path_factory):
    """The operator of a cluster that is whole; after a failure that was not repaired, of a new one."""
    made = []

    def operator():
        if not made or not made[-1].is_whole:
            if made:
                made.pop().cluster.close()
            made.append(Operator(start_cluster(tmp_path_factory.mktemp("failures"))))
            made[-1].wait_until_whole()
        return made[-1]

    yield operator
    for each in made:
        each.cluster.close()


def start_cluster(directory):
    cluster = HostCluster(3, directory, settings_module="tests.processes.frail_settings")
    for node in cluster:
        node.environment[ENVIRONMENT_VARIABLE] = str(directory / f"{node.node_id}.faults.json")
    cluster.begin("--run-syncdb")
    return cluster


@pytest.mark.parametrize("failure", FAILURES, ids=[failure.title for failure in FAILURES])
def test_a_failure_is_repaired_as_status_says(operators, failure):
    operator = operators()
    operator.is_whole = False
    provoked = PROVOKED[failure.title](operator)
    operator.wait_until_told(next(provoked), failure)
    next(provoked, None)
    operator.carry_out()
    next(provoked, None)
    operator.wait_until_whole()
    operator.is_whole = True
