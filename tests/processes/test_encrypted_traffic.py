"""With ws:// addresses and no other setting, a relay between the hosts sees no value (rule: encrypted traffic)."""

from contextlib import closing

import pytest

from raftlog.raft.transport.handshake import CIPHER_VERSION
from tests.hosts import TIMEOUT, HostCluster
from tests.relays import Relays, separate_binds

pytestmark = [pytest.mark.long("scenarios"), pytest.mark.timeout(600)]

PLANTED = "planted-value"
LARGE_BYTES = 1 << 20
WRITE = f"""
import secrets
from tests.upgrade.project.commands import add_note, reject_note
from tests.upgrade.project.models import Note
Note.objects.create(text="{PLANTED} in a row")
Note.objects.create(text="{PLANTED} in chunks " + secrets.token_hex({LARGE_BYTES}))
add_note.propose(text="{PLANTED} in a call")
try:
    reject_note.propose(text="{PLANTED} in an exception")
except ValueError as error:
    print(error)
"""
COUNT = f"SELECT count(*) FROM project_note WHERE text LIKE '{PLANTED}%'"


def test_relays_between_the_hosts_see_no_planted_value(tmp_path):
    cluster = HostCluster(
        3,
        tmp_path,
        settings_module="tests.upgrade.project.settings",
        options={"BACKUP_STORAGE": "backups", "ELECTION_TIMEOUT": 2.0},
        node_options=separate_binds("abc"),
    )
    with closing(Relays(cluster)) as relays, cluster:
        cluster.begin()
        follower, damaged = cluster.followers
        assert follower.shell(WRITE) == f"{PLANTED} in an exception"
        cluster.wait_all_applied(TIMEOUT)
        assert PLANTED in follower.manage("raft", "log", "--node", damaged.node_id, "--command", "project.add_note")
        follower.manage("raft", "check-replicas")
        follower.manage("raft", "backup", "--storage", "backups")
        follower.manage("raft", "compact", "--noinput")

        for copy_database in (repair, join_as_temporary_learner):
            before = relays.bytes_from_nodes()
            host = copy_database(cluster, damaged)
            assert host.query(COUNT) == [(3,)]
            assert relays.bytes_from_nodes() - before > LARGE_BYTES, "the snapshot has bypassed the relays"

        assert PLANTED.encode() not in relays.seen()
        assert relays.versions() == {CIPHER_VERSION}


def repair(cluster, host):
    host.stop(timeout=60)
    host.manage("raft", "repair", "--database", "--from-peers", "--noinput")
    host.start()
    cluster.wait_all_applied(TIMEOUT)
    return host


def join_as_temporary_learner(cluster, member):
    applied = member.status(TIMEOUT)["last_applied"]
    learner = cluster.new_temporary_learner("learner")
    learner.start()
    cluster.wait_for(
        lambda found: (found["learner"] or {}).get("last_applied", 0) >= applied, TIMEOUT, "the learner has a snapshot"
    )
    return learner
