"""A SQLite database behind a symbolic link stays on its volume, from the first start to `raft leave`."""

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import TIMEOUT, HostCluster
from tests.processes.recipes import confirmed

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

WRITE = "from benchmarks.site.models import Row; Row.objects.create(value=1); print(Row.objects.count())"


def test_the_links_survive_a_restore_a_rejoin_a_repair_and_leaving(tmp_path):
    cluster = HostCluster(2, tmp_path, settings_module="benchmarks.site.settings")
    a, b = cluster["a"], cluster["b"]
    for host in cluster:
        (host.directory / "volume").mkdir(parents=True)
        host.database.symlink_to("volume/shop.db")
    with cluster:
        cluster.begin("--run-syncdb")
        a.shell(WRITE)
        a.manage("raft", "backup", str(tmp_path / "backup"))
        a.shell(WRITE)
        for host in cluster:
            host.stop(TIMEOUT)
        a.manage("raft", "restore", str(tmp_path / "backup"), "--replace", "--move-aside", "all")
        b.manage("raft", "recover", "--rejoin", "--move-aside", "all")
        cluster.start()
        cluster.wait_for(lambda found: all(found.values()), TIMEOUT, "both answer")
        a.shell(WRITE)
        a.manage("raft", "add")
        assert b.shell(WRITE).split()[-1] == "3"
        b.stop(TIMEOUT)
        cluster.wait_for(lambda found: found["a"] and not found["a"]["leader_id"], TIMEOUT, "a has lost its majority")
        repair = ("raft", "repair", "--database", "--move-aside", "all")
        with pytest.raises(RaftlogError, match="raft demote b"):
            b.manage(*repair)
        cluster.restart_stopped()
        confirmed(a, ["raft", "demote", "b"])
        b.stop(TIMEOUT)
        cluster.wait_for_leader(TIMEOUT)
        b.manage(*repair)
        cluster.restart_stopped()
        assert b.shell(WRITE).split()[-1] == "4"
        b.stop(TIMEOUT)
        b.manage("raft", "leave", "--noinput")
    for host in cluster:
        assert host.database.is_symlink()
        assert list(host.directory.glob("db.sqlite3*")) == [host.database]
