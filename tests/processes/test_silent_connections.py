"""Three nodes notice and replace the connections that their proxies have forgotten (rule: silent connections)."""

from contextlib import closing
from functools import partial
from itertools import permutations

import pytest

from raftlog.operations.ask import fetch_status
from raftlog.operations.status.collect import collect
from raftlog.testing.processes import free_ports
from tests.hosts import TIMEOUT, HostCluster
from tests.torture.silent_connections import ForgetfulNetwork
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(600)]

WRITE = "from tests.upgrade.project.models import Note; Note.objects.create(text='after')"


def test_the_status_reports_silent_connections_and_then_every_host_writes(tmp_path):
    with closing(ForgetfulNetwork("abc", free_ports(6))) as network:
        cluster = HostCluster(
            3,
            tmp_path,
            settings_module="tests.upgrade.project.settings",
            options={"MEMBERS": network.members},
            node_options=network.node_options(),
        )
        with cluster:
            cluster.begin()
            settings = cluster["a"].settings
            report = partial(collect, settings, partial(fetch_status, settings))
            network.cut(permutations("abc", 2))  # so that no node replaces a connection before the status has seen it
            network.silence("abc")
            wait_until(lambda: report().voters_up == 0, "a status with no node up", timeout=30)
            network.cut([])
            for host in cluster:
                host.shell(WRITE)
            wait_until(lambda: report().voters_up == 3, "a status with all nodes up")
            cluster.wait_all_applied(TIMEOUT)
            assert cluster["a"].query("SELECT count(*) FROM project_note WHERE text = 'after'") == [(3,)]
