"""A membership subcommand is killed at each of its requests and run again. The leader carries on by itself."""

import contextlib
import io
import itertools

import msgspec
import pytest
from django.core.management import CommandError, call_command

from raftlog.conf import load_settings
from raftlog.exceptions.proposals import ConfigurationChangeRefused
from raftlog.node.status import former_members
from raftlog.operations.membership import members
from raftlog.operations.status.report import ClusterReport, MemberReport, MemberStatus, NodeStatus
from raftlog.raft.consensus.configuration import Configuration, Server, configuration_as_data, configuration_from_data
from raftlog.raft.consensus.membership import _joint
from tests.marks import exhaustive

SERVERS = {name: Server(f"ws://{name}:1", name * 32, priority) for priority, name in enumerate("abc")}
THREE = Configuration("c" * 32, SERVERS, tuple("abc"))
NEW = "e" * 32  # the incarnation of each node that waits to be added
ALL_UP = ClusterReport(members=[MemberReport(node_id=name, kind="voter", up=True) for name in "abcd"])


class Killed(BaseException):
    pass


class Leader:
    """Answers for all nodes. A change stays in its joint configuration for two requests."""

    def __init__(self, kills_at):
        self.history, self.coming = [THREE], []
        self.requests, self.kills_at = itertools.count(1), kills_at

    def fetch_status(self, settings, address, timeout=0):
        if next(self.requests) == self.kills_at:
            raise Killed
        if address:
            indices = dict.fromkeys(("last_applied", "commit_index", "stable_index"), 9)
            return NodeStatus(node_id=address[5], cluster_id="", incarnation=NEW, healthy=True, **indices)
        if self.coming:
            self.history.append(self.coming.pop(0))
        now = self.history[-1]
        return NodeStatus(
            role="leader",
            node_id="a",
            configuration=configuration_as_data(now),
            configuration_index=len(self.history),
            configuration_committed=True,
            last_index=9,
            members={
                name: MemberStatus(voter=now.is_voter(name), priority=s.priority, connected=True)
                for name, s in now.servers.items()
            },
            former_members=former_members(self.history),
        )

    def send(self, settings, request, **options):
        assert not self.coming, "another change is under way"
        target = configuration_from_data(msgspec.to_builtins(request.target))
        self.coming = [_joint(self.history[-1], target)] * 2 + [target]


@pytest.fixture
def leader_that_kills_at(monkeypatch, settings):
    def make(number):
        leader = Leader(number)
        monkeypatch.setattr(members, "fetch_status", leader.fetch_status)
        monkeypatch.setattr(members, "send", leader.send)
        monkeypatch.setattr(members, "collect", lambda *_: ALL_UP)
        return leader

    monkeypatch.setattr(members, "POLL_INTERVAL", 0)
    settings.RAFTLOG = {"NODE_ID": "a", "MEMBERS": {name: f"ws://{name}:1" for name in "abcd"}}
    return make


def raft(command):
    call_command("raft", *command.split(), "--noinput", stdout=io.StringIO())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "wanted"),
    [
        ("add", THREE.with_server("d", Server("ws://d:1", NEW), voter=True)),
        ("add d ws://d:1", THREE.with_server("d", Server("ws://d:1", NEW), voter=True)),
        *exhaustive(
            ("remove c", THREE.without("c")),
            ("demote c", THREE.with_server("c", SERVERS["c"], voter=False)),
            ("replace c ws://c:2", THREE.with_server("c", Server("ws://c:2", NEW, 2), voter=True)),
            ("replace c d ws://d:1", THREE.without("c").with_server("d", Server("ws://d:1", NEW, 2), voter=True)),
        ),
    ],
)
def test_a_second_run_completes_the_change(leader_that_kills_at, command, wanted):
    for number in range(1, 11):  # the last ones let the first run finish
        leader = leader_that_kills_at(number)
        with contextlib.suppress(Killed):
            raft(command)
        leader.kills_at = 0
        raft(command)
        assert (leader.history[-1], leader.coming) == (wanted, []), number


@pytest.mark.parametrize(
    ("first", "second", "advice"),
    [
        ("--priority 5", "", None),
        ("--priority 5", "--priority 0", "raft update d --priority 0"),
        ("", "--learner", "raft demote d"),
        ("--learner", "", "raft promote d"),
    ],
)
def test_a_second_addition_does_not_change_the_member(leader_that_kills_at, first, second, advice):
    leader = leader_that_kills_at(0)
    raft(f"add d ws://d:1 {first}")
    added = leader.history[-1]
    with pytest.raises(CommandError, match=advice) if advice else contextlib.nullcontext():
        raft(f"add d ws://d:1 {second}")
    assert (leader.history[-1], leader.coming) == (added, [])


@pytest.mark.parametrize("command", ["remove x", "replace x ws://x:1"])
def test_a_name_that_was_never_a_member_is_refused(leader_that_kills_at, command):
    leader_that_kills_at(0)
    with pytest.raises(CommandError, match="x is not a member"):
        raft(command)


@pytest.mark.parametrize("address", ["ws://c:1", "wss://C:1"])
def test_a_second_member_at_one_address_is_refused_unless_it_replaces_the_first(leader_that_kills_at, address):
    leader = leader_that_kills_at(0)
    cluster, server = members.Cluster(load_settings()), Server(address, NEW)
    with pytest.raises(ConfigurationChangeRefused, match=f"raft replace c d {address}"):
        cluster.refuse_impossible(THREE.with_server("d", server, voter=True))
    cluster.refuse_impossible(THREE.without("c").with_server("d", server, voter=True))
    assert leader.history == [THREE]


def test_a_member_cannot_move_to_the_address_of_another(leader_that_kills_at):
    leader_that_kills_at(0)
    with pytest.raises(ConfigurationChangeRefused, match=r"Choose another, or first move or remove c\.$"):
        members.Cluster(load_settings()).refuse_impossible(THREE.with_server("b", SERVERS["c"], voter=True))
