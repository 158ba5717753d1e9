"""Traffic becomes encrypted as the hosts leave 0.1.0, and the status names the hosts that still cannot encrypt."""

from contextlib import closing

import pytest

from tests.relays import Relays, separate_binds
from tests.upgrade.builds import extract_release
from tests.upgrade.cluster import MixedCluster, hosts_that_cannot_encrypt

pytestmark = [pytest.mark.processes, pytest.mark.parts, pytest.mark.long("upgrade"), pytest.mark.timeout(600)]

ADD_NOTE = "from tests.upgrade.project.commands import add_note; add_note.propose(text={!r})"
COUNT_NOTES = "from tests.upgrade.project.models import Note; print(Note.objects.count())"


def test_the_status_names_each_host_until_it_is_upgraded_and_can_encrypt(tmp_path, tmp_path_factory):
    released = extract_release(tmp_path_factory.mktemp("release"))
    cluster = MixedCluster(tmp_path, "sqlite3", released, node_options=separate_binds("abc"))
    with closing(Relays(cluster)) as relays, cluster:
        a, b, c = cluster
        cluster.start()
        cluster.wait_for_status(a, lambda report: report["can_write"], "the cluster has formed")
        a.manage("migrate")
        a.shell(ADD_NOTE.format("before the upgrade"))
        assert b"before the upgrade" in relays.seen()

        for host, remaining in ((c, ["a", "b"]), (b, ["a"]), (a, [])):
            assert host.stop(timeout=60) == 0
            host.install(cluster.new)
            host.start()
            wait_until_named(cluster, host, remaining)
            host.manage("migrate")
            host.shell(ADD_NOTE.format(f"after the upgrade of {host.node_id}"))

        assert [host.shell(COUNT_NOTES) for host in cluster] == ["4"] * 3
        assert b"after the upgrade of a" not in relays.seen()
        cluster.assert_no_failure()


def wait_until_named(cluster, host, remaining):
    def is_expected(report):
        is_healthy = (report["voters_up"], report["exit_code"]) == (3, 0)
        return is_healthy and hosts_that_cannot_encrypt(report) == remaining

    cluster.wait_for_status(host, is_expected, f"all voters are up, and the status names {remaining}")
