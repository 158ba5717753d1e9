"""A node that listens on a loopback address says so, but only if other hosts need it and BIND has not asked for it."""

import socket
from types import SimpleNamespace

import msgspec
import pytest

from raftlog import conf
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.management.raft import check_host
from raftlog.node.loopback_watch import LoopbackWatch
from raftlog.operations.loopback import loopback_problem
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.consensus.configuration import Server
from tests.operations.status.reports import report_of

HOSTS = {"web-a": "127.0.1.1", "web-b": "192.0.2.2", "web-c": "192.0.2.3", "alias": "127.0.0.1", "localhost": "::1"}


@pytest.fixture(autouse=True)
def names(monkeypatch):
    def getaddrinfo(host, *arguments):
        if host == "unknown":
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(0, 0, 0, "", (HOSTS.get(host, host), 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


def settings_of(*hosts, **options):
    members = {"abc"[number]: f"ws://{host}:{8000 + number}" for number, host in enumerate(hosts)}
    return conf.load_settings({"NODE_ID": "a", "MEMBERS": members} | options)


@pytest.mark.parametrize(
    ("hosts", "options", "words"),
    [
        (["web-a", "web-b", "web-c"], {}, ["127.0.1.1, where b and c cannot", "resolves web-a", "BIND'] to ':8000'"]),
        (["web-a", "alias", "web-c"], {}, ["where c cannot"]),
        (["web-a", "unknown"], {}, ["where b cannot"]),
        (["192.0.2.1", "web-b"], {"BIND": "web-a:9000"}, ["127.0.1.1", "':9000'"]),
        (["127.0.0.1", "web-b"], {}, ["Replace ws://127.0.0.1:8000"]),
        (["[::1]", "web-b"], {}, ["loopback address ::1"]),
    ],
)
def test_the_problem_names_the_address_the_members_and_the_fix(hosts, options, words):
    settings = settings_of(*hosts, **options)
    problem = loopback_problem(settings, settings.members)
    assert [each for each in words if each not in problem] == []


@pytest.mark.parametrize(
    ("hosts", "options"),
    [
        (["web-a"], {}),
        (["127.0.0.1", "127.0.0.2", "[::1]"], {}),
        (["web-a", "alias", "localhost"], {}),
        (["web-b", "web-c"], {}),
        (["unknown", "web-c"], {}),
        (["web-a", "web-b"], {"BIND": ":8000"}),
        (["web-a", "web-b"], {"BIND": "127.0.0.1:8000"}),
        (["192.0.2.1", "web-b"], {"BIND": "localhost:9000"}),
    ],
)
def test_there_is_no_false_alarm(hosts, options):
    settings = settings_of(*hosts, **options)
    assert loopback_problem(settings, settings.members) == ""


def test_check_host_fails_unless_the_running_node_listens_elsewhere(monkeypatch):
    def no_node(*arguments, **options):
        raise NodeUnavailable("no socket")

    settings = settings_of("web-a", "web-b")
    monkeypatch.setattr(check_host, "fetch_status", no_node)
    [(_, result, detail)] = check_host.loopback_rows(settings)
    assert (result, "127.0.1.1" in detail) == ("failed", True)
    monkeypatch.setattr(check_host, "fetch_status", lambda *arguments, **options: NodeStatus())
    assert check_host.loopback_rows(settings) == []


def test_a_node_reports_it_once_another_host_is_added(caplog, monkeypatch):
    settings, servers = settings_of("web-a"), {"a": Server("ws://web-a:8000")}
    raft = SimpleNamespace(configuration=SimpleNamespace(servers=servers))
    watch = LoopbackWatch(settings, SimpleNamespace(state=SimpleNamespace(raft=raft), died=None))
    watch.check()
    assert watch.status() == {"warnings": []}

    servers["b"] = Server("ws://web-b:8000")
    watch.check()
    watch.check()
    [message] = caplog.messages
    assert message.startswith("a listens on the loopback address 127.0.1.1, where b cannot reach it")
    status = NodeStatus(node_id="a", **watch.status())
    found = report_of(settings, a=msgspec.to_builtins(status)).conditions[0]
    assert (found.name, f"{found.node_id} {found.text}") == ("listens_on_loopback", message)
    monkeypatch.setattr(check_host, "fetch_status", lambda *arguments, **options: status)
    assert check_host.loopback_rows(settings)[0][1] == "failed"
