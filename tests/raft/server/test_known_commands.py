"""A leader proposes only what every voter can apply."""

import msgspec
import pytest

from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.entries import COMMAND, KEY, TRANSACTION, client_payload
from raftlog.raft.coordinator.lock_table import LockTable
from raftlog.raft.server.known_commands import KnownCommands
from raftlog.raft.server.monitor import Monitor
from raftlog.raft.server.ports import NOT_PROPOSED, ForwardProposals, ForwardResponse
from raftlog.raft.server.proposals import Proposals
from tests.raft.server.test_proposals import FakeRaft

SESSION = b"s" * 16
OLD, NEW = {"shop.buy": [1]}, {"shop.buy": [1, 2], "shop.refund": [1]}


def payload(sequence, name="shop.buy", version=1):
    return client_payload(COMMAND, SESSION, sequence, 0, msgspec.msgpack.encode([name, version, {"item": 3}]))


@pytest.fixture
def raft():
    raft = FakeRaft()
    raft.lead()
    return raft


@pytest.fixture
def remembered():
    return []


@pytest.fixture
def known_commands(raft, remembered):
    return KnownCommands(raft, Monitor(), NEW, {}, remembered.append)


@pytest.fixture
def proposals(raft, known_commands):
    proposals = Proposals(raft, LockTable(), lambda now: 0, max_waiting=10)
    proposals.known_commands = known_commands
    return proposals


def done(outcomes):
    raise AssertionError("Proposals returns what is to be called, and calls nothing itself")


def hear(known_commands, **commands):
    for node_id, known in commands.items():
        known_commands.hear(node_id, known)


def test_a_command_of_all_voters_is_appended_and_one_that_a_voter_lacks_is_not(proposals, known_commands, raft):
    hear(known_commands, a=NEW, c=OLD)
    proposals.submit([([payload(1), payload(2, version=2), payload(3, "shop.refund")], 10.0, done)], 0.0)
    assert raft.appended == [payload(1)]
    answered = [outcome for _, outcomes in proposals.refused for outcome in outcomes]
    assert [(outcome.key, outcome.status) for outcome in answered] == [
        (payload(2)[KEY], NOT_PROPOSED),
        (payload(3)[KEY], NOT_PROPOSED),
    ]
    name, text = msgspec.msgpack.decode(answered[0].result)
    assert name == "CommandNotSupported"
    assert "'shop.buy' version 2 is not known to c;" in text


def test_a_new_command_is_appended_once_the_last_voter_was_upgraded(proposals, known_commands, raft, remembered):
    hear(known_commands, a=OLD, c=OLD)
    proposals.submit([([payload(1, version=2)], 10.0, done)], 0.0)
    assert "a and c" in str(proposals.refused)
    hear(known_commands, a=NEW, c=NEW)
    proposals.submit([([payload(2, version=2)], 10.0, done)], 0.0)
    assert raft.appended == [payload(2, version=2)]
    assert remembered[-1] == {"a": NEW, "c": NEW}


def test_a_members_last_hello_counts_after_a_restart_of_this_node(raft):
    known_commands = KnownCommands(raft, Monitor(), NEW, {"c": OLD})
    assert "not known to c" in known_commands.refusal(payload(1, version=2))
    assert known_commands.refusal(payload(1)) == ""


def test_a_voter_without_a_hello_prevents_no_command(known_commands):
    assert known_commands.refusal(payload(1, version=2)) == ""


def test_a_learner_does_not_count_until_it_votes(raft, known_commands):
    hear(known_commands, a=NEW, c=NEW, d=OLD)
    servers = {name: Server("") for name in "abcd"}
    raft.configuration = Configuration("", servers, ("a", "b", "c"), learners=("d",))
    assert known_commands.refusal(payload(1, version=2)) == ""
    raft.configuration = Configuration("", servers, ("a", "b", "c", "d"))
    assert "not known to d" in known_commands.refusal(payload(1, version=2))


def test_voters_that_are_being_removed_count_too(raft, known_commands):
    hear(known_commands, a=NEW, c=OLD)
    servers = {name: Server("") for name in "abc"}
    raft.configuration = Configuration("", servers, ("a", "b"), outgoing=("a", "b", "c"))
    assert "not known to c" in known_commands.refusal(payload(1, version=2))


def test_a_command_that_only_an_app_process_has_is_refused(known_commands):
    assert "not known to a and b and c" not in known_commands.refusal(payload(1, "shop.newest"))
    assert "'shop.newest' version 1 is not known to b" in known_commands.refusal(payload(1, "shop.newest"))


def test_transactions_are_accepted_and_broken_commands_are_refused(known_commands):
    assert known_commands.refusal(client_payload(TRANSACTION, SESSION, 1, 0, b"anything")) == ""
    assert "cannot be decoded" in known_commands.refusal(client_payload(COMMAND, SESSION, 1, 0, b"\x01"))


def test_a_leader_refuses_forwarded_commands_by_key_and_appends_none_of_them(proposals, known_commands, raft):
    hear(known_commands, a=NEW, c=OLD)
    response = proposals.propose_forwarded(ForwardProposals(1, "c", "b", 5, [payload(1), payload(2, version=2)]), 0.0)
    assert (response.first_index, response.reason, response.keys) == (0, "unsupported", [payload(2)[KEY]])
    assert raft.appended == []


def test_a_follower_answers_the_refused_callers_and_forwards_the_other_commands_again(proposals, raft):
    raft.follow("a", 2)
    proposals.submit([([payload(1), payload(2, version=2)], 10.0, done)], 0.0)
    request = proposals.take_forward("a")
    key = payload(2)[KEY]
    response = ForwardResponse(2, "a", "b", request.request_id, 0, "a", "unsupported", [key], "c lacks it")
    [(_, [outcome])] = proposals.forward_answered(response, 0.1)
    assert (outcome.key, outcome.status) == (key, NOT_PROPOSED)
    assert msgspec.msgpack.decode(outcome.result) == ["CommandNotSupported", "c lacks it"]
    assert proposals.take_forward("a").payloads == [payload(1)]
    proposals.expire(now=10.0)
    assert len(proposals) == 0


def test_status_names_the_commands_that_a_member_lacks(known_commands):
    hear(known_commands, c=OLD)
    assert known_commands.lacking("c") == ["shop.buy version 2", "shop.refund version 1"]
    assert known_commands.lacking("a") == []


def test_a_command_with_an_idempotency_key_is_appended_but_one_with_unknown_fields_is_not(known_commands):
    keyed = client_payload(
        COMMAND, SESSION, 1, 0, msgspec.msgpack.encode(["shop.buy", 1, {"item": 3}, ["", "key", b"d" * 16]])
    )
    assert known_commands.refusal(keyed) == ""
    unknown = client_payload(COMMAND, SESSION, 3, 0, msgspec.msgpack.encode(["shop.buy", 1, {}, None, "more"]))
    assert "command cannot be decoded" in known_commands.refusal(unknown)


def test_a_hello_from_before_a_node_became_a_member_is_remembered(known_commands, remembered):
    hear(known_commands, d=OLD)
    assert remembered == [{"d": OLD}]
