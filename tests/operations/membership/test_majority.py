"""Whatever keeps a voter from counting as up, no membership change may leave the cluster depending on that voter."""

import contextlib
import io
import re

import msgspec
import pytest
from django.core.management import CommandError, call_command

from raftlog.admin.member_actions import possible_actions
from raftlog.conf import load_settings
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.membership import members
from raftlog.operations.membership.majority import why_unable
from raftlog.operations.status.report import NodeStatus
from raftlog.raft.consensus.configuration import Configuration, Server, configuration_as_data
from raftlog.raft.server.problems import ProblemCode
from tests.operations.status.reports import REFUSED, report_of, settings, status

ADDRESSES = {name: f"ws://127.0.0.1:{port}" for port, name in enumerate("abcde", 1)}
SERVERS = {name: Server(ADDRESSES[name], f"directory-{name}") for name in "abcd"}
BEFORE = Configuration("f00", SERVERS, tuple("abc"), learners=("d",))  # b leads, and e waits to be added

# What is wrong with c: an error of the connection, the fields of its own status, or how the leader sees it.
FAULTS = {
    "down": {"error": REFUSED},
    "hangs": {"error": TimeoutError()},
    "emptied": {"own": {"incarnation": "another"}},
    "other cluster": {"own": {"cluster_id": "ba2"}},
    "silent": {"seen": {"last_contact": 60}},
    **{code.value: {"own": {"problems": [{"code": code, "text": "", "fields": {"pid": "1"}}]}} for code in ProblemCode},
}
# Whether each change is made: exactly if the resulting voters have a majority without c.
CHANGES = {
    "remove a": False,
    "remove b": False,
    "demote a": False,
    "demote b": False,
    "remove a d": False,
    "remove c": True,
    "remove d": True,
    "demote c": True,
    "promote d": True,
    "update a --priority 1": True,
    f"add e {ADDRESSES['e']}": True,
    f"add e {ADDRESSES['e']} --learner": True,
    f"replace a e {ADDRESSES['e']}": True,
    f"replace c e {ADDRESSES['e']}": True,
}


@pytest.fixture(params=FAULTS)
def made(request, settings, monkeypatch, tmp_path):
    """The configurations that the leader is asked for."""
    fault, made = FAULTS[request.param], []
    seen = {
        name: {"address": each.address, "incarnation": each.incarnation, "voter": name != "d", "connected": True}
        for name, each in SERVERS.items()
    }
    seen["c"] |= fault.get("seen", {})
    common = {"members": seen, "configuration": configuration_as_data(BEFORE), "configuration_committed": True}
    changes = {"b": {"role": "leader"}, "c": fault.get("own", {}), "e": {"cluster_id": ""}}

    def fetch_status(settings, address, timeout=0):
        name = next((name for name, each in ADDRESSES.items() if each == address), "a")
        if name == "c" and "error" in fault:
            raise NodeUnavailable("no answer") from fault["error"]
        return msgspec.convert(status(name, address=ADDRESSES[name], **common | changes.get(name, {})), NodeStatus)

    settings.RAFTLOG = {"NODE_ID": "a", "DATA_DIR": tmp_path, "MEMBERS": {name: ADDRESSES[name] for name in "abc"}}
    monkeypatch.setattr(members, "fetch_status", fetch_status)
    monkeypatch.setattr(members, "SETTLING_TIMEOUT", 0)
    monkeypatch.setattr(members.Cluster, "complete", lambda self, target, *_: made.append(target))
    return made


def raft(command):
    call_command("raft", *command.split(), "--noinput", stdout=io.StringIO())


def test_a_change_is_refused_unless_a_majority_is_up_without_the_voter(made):
    outcomes = {}
    for change in CHANGES:
        made.clear()
        with contextlib.suppress(CommandError):
            raft(change)
        outcomes[change] = bool(made)
    assert outcomes == CHANGES


def test_the_refusal_advises_a_change_that_is_accepted(made):
    with pytest.raises(CommandError, match="would be b, c, but c is not up") as refusal:
        raft("remove a")
    raft(re.findall(r"`manage.py raft (remove .*)`", str(refusal.value))[0])
    assert [each.voters for each in made] == [("a", "b")]


def test_the_members_page_offers_the_same_changes(made):
    report = members.Cluster(load_settings())._report()
    offered = {f"{action} {row.node_id}" for row in report.members for action in possible_actions(row, report)}
    simple = {change: is_made for change, is_made in CHANGES.items() if len(change.split()) == 2}
    assert {change: change in offered for change in simple} == simple


@pytest.mark.parametrize(("voters", "is_refused"), [("c", True), ("ac", False), ("abc", False)])
def test_a_change_must_leave_a_voter_that_is_not_drained(voters, is_refused):
    report = report_of(settings(), a=status("a"), b=status("b", role="leader"), c=status("c", drained=True))
    assert ("raft drain --undo" in why_unable(report, voters, joining=())) == is_refused
