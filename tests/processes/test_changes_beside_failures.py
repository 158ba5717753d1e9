"""On three real nodes, of which c does not count as up, a membership change is refused or writes continue."""

import pytest

from tests.hosts import HostCluster
from tests.processes.failures import directories, processes
from tests.processes.failures.operator import Operator
from tests.processes.failures.provoked import PROVOKED
from tests.torture.disk_faults import ENVIRONMENT_VARIABLE
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]
__all__ = ["directories", "processes"]  # they fill PROVOKED

FAILURES = ("One host is down", "A disk is full", "Another program has modified the database")
CHANGES = {"remove b": False, "demote a": False, "update b --priority 1": True, "demote c": True, "remove c": True}


@pytest.mark.parametrize("title", FAILURES)
def test_a_change_is_refused_or_writes_continue(tmp_path, title):
    with HostCluster(3, tmp_path, settings_module="tests.processes.frail_settings") as cluster:
        for node in cluster:
            node.environment[ENVIRONMENT_VARIABLE] = str(tmp_path / f"{node.node_id}.faults.json")
        cluster.begin("--run-syncdb")
        operator = Operator(cluster)
        operator.wait_until_whole()
        provoked = PROVOKED[title](operator)
        next(provoked)
        wait_until(lambda: (report := operator.report("a")).leader_id in ("a", "b") and report.voters_up == 2)
        for change, is_accepted in CHANGES.items():
            code, output = operator.run(cluster["a"], f"python manage.py raft {change} --noinput")
            assert (code == 0, "c is not up" in output) == (is_accepted, not is_accepted), output
            operator.write(cluster["a"])
        cluster["c"].kill()  # it may have ended already, because it was removed
