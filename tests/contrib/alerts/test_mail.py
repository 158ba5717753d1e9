"""Real nodes mail a real SMTP server, with the default timeouts. These tests mostly wait."""

import socket

import pytest
from aiosmtpd.controller import Controller

from raftlog.contrib.alerts.mailer import REPORT_INTERVAL
from raftlog.contrib.alerts.tracker import BEGINS_AFTER, ENDS_AFTER
from raftlog.testing.processes import free_ports
from tests.contrib.alerts.inbox import Inbox
from tests.hosts import TIMEOUT, HostCluster
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("deployment"), pytest.mark.timeout(900)]

UNTIL_MAILED = BEGINS_AFTER + 3 * REPORT_INTERVAL


@pytest.fixture
def port():
    return free_ports(1)[0]


@pytest.fixture
def inbox(port):
    server = Controller(Inbox(), hostname="127.0.0.1", port=port)
    server.start()
    yield server.handler
    server.stop()


@pytest.fixture
def cluster(tmp_path, port):
    environment = {"TEST_MAIL_PORT": str(port)}
    with HostCluster(3, tmp_path, settings_module=f"{__package__}.mail_settings", environment=environment) as hosts:
        hosts.begin("--run-syncdb")
        yield hosts


@pytest.mark.parametrize("victims", ["follower", "leader", "majority"])
def test_an_outage_is_reported_once_and_then_resolved(inbox, cluster, victims):
    leader, (follower, _) = cluster.leader, cluster.followers
    killed = {"follower": [follower], "leader": [leader], "majority": [leader, follower]}[victims]
    for host in killed:
        host.kill()
    body = inbox.next_body()
    assert [host for host in killed if f"{host.node_id} cannot be reached" not in body] == []
    assert ("No majority" in body) is (victims == "majority")

    cluster.restart_stopped()
    if cluster.leader is not killed[0]:  # which has missed the mail
        killed[0].manage("raft", "transfer", killed[0].node_id)
    assert inbox.next_body().count("Resolved: ") == len(killed) + (victims == "majority")
    inbox.assert_stays_empty(ENDS_AFTER + REPORT_INTERVAL)


def test_a_rolling_upgrade_sends_nothing_even_if_a_host_takes_minutes(inbox, cluster):
    for host, pause in zip([cluster.leader, *cluster.followers], [UNTIL_MAILED, 0, 0], strict=True):
        host.manage("raft", "drain", "--grace", "0")
        host.stop()
        inbox.assert_stays_empty(pause)
        cluster.restart_stopped()
        host.manage("raft", "drain", "--undo", "--grace", "0")
    inbox.assert_stays_empty(UNTIL_MAILED)


def test_a_silent_mail_server_delays_nothing_and_a_failure_is_in_the_status(port, cluster):
    leader, (follower, _) = cluster.leader, cluster.followers
    with socket.create_server(("127.0.0.1", port)) as server:
        server.settimeout(TIMEOUT)
        follower.kill()
        server.accept()[0].close()
        wait_until(lambda: "cannot mail a problem" in leader.manage("raft", "status"), "the failure is in the status")
        with server.accept()[0]:  # the retry
            leader.shell("from benchmarks.site.models import Row; Row.objects.create(value='written')")
            assert leader.stop(TIMEOUT) == 0
    assert "did not end" not in leader.output()
