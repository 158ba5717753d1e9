"""The history is the same on every host, also on one that has only a snapshot and the archive."""

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.operations.inspection.requests import ReadLog
from raftlog.snapshots.requests import CompactLog
from tests.hosts import HostCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

REQUESTS = """
from django.contrib.auth.models import User
from django.test import Client

client = Client()
client.force_login(User.objects.create_superuser("ada", pk=7))
client.post("/admin/bank/account/add/", {"name": "Ada", "balance": 1, "paid_in": 1, "note_set-TOTAL_FORMS": 0,
                                         "note_set-INITIAL_FORMS": 0})
page = client.get("/admin/raftlog/cluster/log/?actor=ada&model=bank.account").content.decode()
assert "Added account 1" in page and "Succeeded</span>" in page, page
"""
CALL = """
import raftlog
from demo_site.bank.commands import open_account
with raftlog.actor(7):
    open_account.propose(name={!r})
"""
# Sends the worker's last entry again under this process's session, so that only apply can tell that it is stale.
STALE_GROUP = """
from raftlog.apply.transactions.write_set import decode_outline, decode_write_set
from raftlog.client.node_log import log_for
from raftlog.conf import load_settings
from raftlog.operations.inspection.read_log import NodeSource

source = NodeSource(load_settings())
payloads = source.read(source.last_index - 3, source.last_index).payloads
body = [each for each in payloads if each[0] == 4 and decode_outline(each).group][-1][33:]
print(log_for("default").commit(decode_write_set(body), body).kind.name)
source.close()
"""
HISTORY = "import raftlog; print(*[(call.arguments['name'], call.actor.user) for call in raftlog.history()])"


def test_a_rebuilt_host_reads_the_history_from_the_archive_without_a_rejected_group(tmp_path):
    with HostCluster(3, tmp_path, settings_module="tests.processes.history_settings") as cluster:
        cluster.begin()
        follower = cluster.followers[0]
        follower.shell(REQUESTS)
        assert follower.shell(CALL.format("one") + STALE_GROUP) == "STALE_GROUP"
        last_index = cluster.leader.status()["commit_index"]

        def is_compacted():
            return all(host.client().send(ReadLog(1, 0)).first_index > last_index for host in cluster)

        for host in cluster:
            host.client().send(CompactLog(last_index))
        wait_until(is_compacted)
        follower.stop()
        for path in follower.directory.glob("db.sqlite3*"):
            path.unlink()
        follower.start()
        cluster.leader.shell(CALL.format("two"))
        cluster.wait_all_applied(60)
        assert [host.shell(HISTORY) for host in (follower, cluster.leader)] == ["('one', '7') ('two', '7')"] * 2

        (tmp_path / "backups").rename(tmp_path / "lost")  # in one step, because the leader may be archiving
        with pytest.raises(RaftlogError, match="entry 2 is no longer kept"):
            follower.shell(HISTORY)
