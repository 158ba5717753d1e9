"""With real nodes, a page of unchanged tables sends no message, and still sees every commit (rule: read leases)."""

import contextlib

import pytest

from tests.hosts import HostCluster
from tests.marks import VENDORS
from tests.processes.postgresql_databases import cluster_of, node_databases
from tests.processes.shell import Shell
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

APPLICATION = """
from django.contrib.auth.models import Group
from django.contrib.contenttypes.models import ContentType
from django.db import close_old_connections
from raftlog.raft.transport.message_socket import MessageSocket

sent, start_sending = [], MessageSocket.start_sending

def counting(self, messages, *arguments):
    sent.extend(messages)
    return start_sending(self, messages, *arguments)

MessageSocket.start_sending = counting

def messages_for_pages(count):
    sent.clear()
    for _ in range(count):
        close_old_connections()
        ContentType.objects.count(), ContentType.objects.first()
    return len(sent)
"""
GROUPS = "result = Group.objects.count()"


@pytest.fixture(scope="module", params=VENDORS)
def cluster(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("leases")
    with contextlib.ExitStack() as stack:
        if request.param == "sqlite":
            cluster = HostCluster(3, directory, settings_module="tests.processes.orm_settings")
        else:
            cluster = cluster_of(stack.enter_context(node_databases()), directory)
        stack.enter_context(cluster).begin("auth")
        cluster.shells = {host.node_id: Shell(host, stack) for host in cluster}
        for shell in cluster.shells.values():
            assert shell(APPLICATION) is None
        yield cluster


def wait_for_lease(shell):
    """A busy machine may cost a host its lease now and then, so this asks for one series of pages without a message."""
    wait_until(lambda: shell("result = messages_for_pages(20)") == 0, "20 pages without a message", timeout=90)


def test_pages_send_no_message_and_the_next_query_sees_a_commit_of_another_host(cluster):
    for writer in cluster.shells.values():
        for reader in cluster.shells.values():
            wait_for_lease(reader)
        before = writer(GROUPS)
        assert writer(f"Group.objects.create(name='{before}')") is None
        assert [reader(GROUPS) for reader in cluster.shells.values()] == [before + 1] * 3


def test_a_holder_whose_node_is_stopped_delays_a_commit_until_its_lease_has_ended(cluster):
    holder = cluster.followers[0]
    reader, writer = cluster.shells[holder.node_id], cluster.shells[cluster.leader.node_id]
    wait_for_lease(reader)
    wait_until(lambda: holder.status()["has_read_lease"], "the status shows the lease", timeout=90)
    holder.pause()
    try:
        assert writer("Group.objects.create(name='while it was stopped')") is None
        assert reader("from raftlog.client.node_log import log_for; result = log_for('default').read_lease()") is None
    finally:
        holder.resume()
    assert reader(GROUPS) == writer(GROUPS)


def test_a_follower_that_freezes_repeatedly_loses_its_lease_and_the_status_says_why(cluster):
    leader, follower = cluster.leader, cluster.followers[1]
    reader, writer = cluster.shells[follower.node_id], cluster.shells[leader.node_id]

    def is_withheld():
        return leader.status()["members"][follower.node_id]["lease"] == "slow"

    for number in range(2):
        wait_until(lambda: is_withheld() or reader("result = messages_for_pages(20)") == 0, "a lease", timeout=90)
        follower.pause()
        try:
            assert writer(f"Group.objects.create(name='freeze {number}')") is None
        finally:
            follower.resume()
        assert reader(GROUPS) == writer(GROUPS)
    wait_until(is_withheld, "the lease is withheld")
    assert f"No read lease on {follower.node_id}, because it " in " ".join(leader.manage("raft", "status").split())
