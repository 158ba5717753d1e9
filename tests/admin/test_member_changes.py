"""The Members page counts as the status does, keeps what was typed, and survives a double click."""

from types import SimpleNamespace

import pytest

from raftlog.exceptions.proposals import ConfigurationChangeRefused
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

    def change_to(self, target):
        self.status.former_members = dict.fromkeys(self.configuration.servers.keys() - target.servers.keys())
        self.configuration = target


@pytest.fixture
def post(site, client, settings, monkeypatch):
    """Return a function that sends a form while node a is down."""
    from raftlog.admin import member_repeats, members

    options = {"context_processors": ["django.contrib.messages.context_processors.messages"]}
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"OPTIONS": options}]
    leader = Leader()
    rows = [MemberReport(node_id=name, kind="voter", up=name != "a") for name in "abcd"]
    for module in (members, member_repeats):
        monkeypatch.setattr(module, "Cluster", lambda settings, **options: leader)
    monkeypatch.setattr(member_repeats, "TIMEOUT", 0.0)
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
        assert ": accepted by the leader." in post(**data, confirmed="yes")


def test_a_refusal_is_no_success_and_keeps_the_case_of_a_node_id(post):
    assert "Remove x: x is not a member." in post(action="remove", node_id="x", confirmed="yes")
    assert "accepted by" not in post(action="add", node_id="c", address="ws://e:5", confirmed="yes")


@pytest.mark.parametrize(("action", "field"), [("add", "node_id"), ("replace", "by")])
@pytest.mark.parametrize(("typed", "message"), [("e ", "&lt;refused&gt;"), ("c", ">c is already a member")])
def test_a_refused_form_keeps_what_was_typed(post, action, field, typed, message):
    markup = post(**{"action": action, "node_id": "a", "address": " ws://e:6 ", field: typed})
    assert f'name="{field}" value="{typed.strip()}"' in markup
    assert 'value="ws://e:6"' in markup
    assert message in markup
    assert ('id="rl-add" open' in markup) == (action == "add")
