"""The Members page counts as the status does, keeps what was typed, and survives a double click."""

from types import SimpleNamespace

import pytest

from raftlog.exceptions.proposals import ConfigurationChangeRefused, NodeUnavailable
from raftlog.operations.status.report import ClusterReport, MemberReport, MemberStatus
from raftlog.raft.consensus.configuration import Configuration, Server
from tests.admin.log_pages import text_of

URL = "/office/raftlog/cluster/members/"

pytestmark = pytest.mark.django_db


class Leader:
    """Voters a to d. Only e, on port 5, can be added."""

    def __init__(self):
        servers = {name: Server(f"ws://{name}:1") for name in "abcd"}
        self.configuration = Configuration("c" * 32, servers, tuple(servers))
        self.status = SimpleNamespace(node_id="b", former_members={}, to_configuration=lambda: self.configuration)
        self.status.configuration_committed = True

    def member(self, node_id):
        if node_id not in self.configuration.servers:
            raise ConfigurationChangeRefused(f"{node_id} is not a member.")
        return MemberStatus(voter=True)

    def new_server(self, address, node_id, priority):
        if address != "ws://e:5":
            raise ConfigurationChangeRefused(f"No node responds at {address}: <refused>.")
        return Server(address)

    def refuse_impossible(self, target):
        if target == self.configuration:
            raise ConfigurationChangeRefused("Nothing to change.")

    def hand_over(self, to):
        if to != "a":  # which is down
            self.status.node_id = to

    def change_to(self, target):
        self.status.former_members = dict.fromkeys(self.configuration.servers.keys() - target.servers.keys())
        self.configuration = target


@pytest.fixture
def leader():
    return Leader()


@pytest.fixture
def post(leader, site, client, settings, monkeypatch):
    """Return a function that sends a form while node a is down."""
    from raftlog.admin import member_outcomes, member_repeats, members

    options = {"context_processors": ["django.contrib.messages.context_processors.messages"]}
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"OPTIONS": options}]
    rows = [MemberReport(node_id=name, kind="voter", up=name != "a") for name in "abcd"]
    for module in (members, member_outcomes, member_repeats):
        monkeypatch.setattr(module, "Cluster", lambda settings, **options: leader)
    monkeypatch.setattr(member_repeats, "TIMEOUT", 0.0)
    monkeypatch.setattr(member_outcomes, "TIMEOUT", 0.0)
    monkeypatch.setattr(members, "report_of_cluster", lambda: ClusterReport(members=rows))
    monkeypatch.setattr(members, "record", lambda *_: SimpleNamespace(save=lambda update_fields: None))
    monkeypatch.setattr("raftlog.admin.site.catch_up_if_possible", lambda: None)
    return lambda **data: client.post(URL, data, follow=True).text


@pytest.mark.parametrize(
    ("data", "after"),
    [
        ({"action": "demote", "node_id": "c"}, "3 voters, of which none may fail (not up: a)"),
        ({"action": "remove", "node_id": "a"}, "3 voters, of which 1 may fail"),
        ({"action": "add", "node_id": "e", "address": "ws://e:5"}, "5 voters, of which 1 may fail (not up: a)"),
    ],
)
def test_a_confirmation_counts_only_voters_that_are_up(post, data, after):
    assert f"Before 4 voters, of which none may fail (not up: a) After {after}" in text_of(post(**data))


@pytest.mark.parametrize(
    "data",
    [
        {"action": "remove", "node_id": "d"},
        {"action": "demote", "node_id": "d"},
        {"action": "add", "node_id": "e", "address": "ws://e:5"},
        {"action": "replace", "node_id": "a", "by": "e", "address": "ws://e:5"},
    ],
    ids=lambda data: data["action"],
)
def test_a_confirmation_that_is_sent_twice_reports_the_success(post, data):
    for _ in range(2):
        assert ": done." in post(**data, confirmed="yes")


@pytest.mark.parametrize(
    ("to", "level", "outcome"), [("c", "success", "done."), ("a", "error", "failed: a did not take over")]
)
def test_a_transfer_reports_its_outcome(post, to, level, outcome):
    markup = post(action="transfer", node_id=to, confirmed="yes")
    assert f'<li class="{level}"><span lang="en" dir="ltr">Transfer leadership to {to}: {outcome}' in markup


def test_a_change_that_the_leader_has_accepted_and_dropped_has_failed(post, leader):
    leader.change_to = lambda target: None
    assert "Remove d: failed: it was abandoned" in post(action="remove", node_id="d", confirmed="yes")


def test_a_change_that_is_not_committed_is_still_in_progress(post, leader):
    leader.status.configuration_committed = False
    assert "Remove d: still in progress" in post(action="remove", node_id="d", confirmed="yes")


def test_a_change_is_not_confirmed_once_no_leader_answers(post, monkeypatch):
    def no_leader(settings, **options):
        raise NodeUnavailable("No leader answers.")

    monkeypatch.setattr("raftlog.admin.member_outcomes.Cluster", no_leader)
    assert "Remove d: not confirmed: No leader answers." in post(action="remove", node_id="d", confirmed="yes")


def test_a_refusal_is_no_success_and_keeps_the_case_of_a_node_id(post):
    assert "Remove x: x is not a member." in post(action="remove", node_id="x", confirmed="yes")
    assert ": done." not in post(action="add", node_id="c", address="ws://e:5", confirmed="yes")


@pytest.mark.parametrize(("action", "field"), [("add", "node_id"), ("replace", "by")])
@pytest.mark.parametrize(("typed", "message"), [("e ", "&lt;refused&gt;"), ("c", ">c is already a member")])
def test_a_refused_form_keeps_what_was_typed(post, action, field, typed, message):
    markup = post(**{"action": action, "node_id": "a", "address": " ws://e:6 ", field: typed})
    assert f'name="{field}" value="{typed.strip()}"' in markup
    assert 'value="ws://e:6"' in markup
    assert message in markup
    assert ('id="rl-add" open' in markup) == (action == "add")
