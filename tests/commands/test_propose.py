"""`propose()` returns a command's result or raises its error. An unknown outcome can be asked for later."""

import threading

import pytest
from django.db import IntegrityError, transaction
from django.test import override_settings

import raftlog
from raftlog.apply.metadata.sessions import SESSION_TTL
from raftlog.client import propose
from raftlog.client import session as client_session
from raftlog.commands.decorator import Command
from raftlog.commands.registry import registry
from raftlog.conf import current_settings
from raftlog.exceptions import (
    CommandFailed,
    InsideTransaction,
    InvalidArguments,
    NotProposed,
    OutcomeUnknown,
    Overloaded,
    PayloadTooLarge,
    SessionExpired,
)
from raftlog.exceptions.proposals import NodeUnavailable, NoLeader
from raftlog.raft.consensus.entries import COMMAND, OPEN_SESSION, client_header, client_payload
from tests.apply.warehouse import commands
from tests.apply.warehouse.models import Item
from tests.commands.warehouse_state import is_command, stock
from tests.waiting import wait_until


def test_a_proposal_returns_the_result_and_the_next_read_sees_it(node):
    pk = commands.add_item.propose(name="nail", stock=5)
    assert Item.objects.get(pk=pk).stock == 5
    assert commands.take.propose(name="nail", quantity=2) == 3


def test_a_proposal_takes_positional_arguments_if_its_function_does(node):
    @raftlog.command
    def subtract(first: int, second: int = 1, *, third: int = 0) -> int:
        return first - second - third

    try:
        assert subtract.propose(10, 3, third=2) == 5
        assert subtract.using(timeout=5).propose(10) == 9
        with pytest.raises(InvalidArguments, match="too many positional arguments"):
            subtract.propose(10, 3, 2)
        with pytest.raises(InvalidArguments, match="multiple values for argument 'first'"):
            subtract.propose(10, first=3)
    finally:
        registry.remove(subtract)


@pytest.mark.parametrize(
    ("command", "arguments", "error", "message"),
    [
        (commands.take, {"name": "nail", "quantity": 1000}, commands.OutOfStock, "^100 left$"),
        (commands.add_item, {"name": "nail"}, IntegrityError, "UNIQUE constraint failed"),
        (commands.fail, {"kind": "value", "text": "no good"}, CommandFailed, "^ValueError: no good$"),
        (commands.take, {"name": "nail"}, InvalidArguments, "argument 'quantity' is missing"),
        (commands.take, {"name": "x" * (2 << 20), "quantity": 1}, PayloadTooLarge, "the limit is 1048576"),
    ],
    ids=["declared", "integrity", "undeclared", "arguments", "size"],
)
def test_a_failed_proposal_raises_the_error_of_its_kind(nails, command, arguments, error, message):
    before = len(nails.proposed)
    with pytest.raises(error, match=message):
        command.propose(**arguments)
    assert (len(nails.proposed) > before) == (error not in (InvalidArguments, PayloadTooLarge))
    assert stock() == 100


def test_a_declared_exception_with_arguments_of_its_own_keeps_its_text(node):
    class TwoArguments(Exception):
        def __init__(self, one, two):
            super().__init__(f"{one} and {two}")

    def act():
        raise TwoArguments(1, 2)

    command = Command(act, name="two.arguments", raises=[TwoArguments])
    registry.add(command)
    try:
        with pytest.raises(TwoArguments, match=r"^1 and 2$"):
            command.propose()
    finally:
        registry.remove(command)


# Refused at once


def test_inside_a_transaction_a_proposal_is_refused_with_the_reason(nails):
    before = len(nails.proposed)
    with transaction.atomic(), pytest.raises(InsideTransaction, match=r"open transaction on DATABASES\['default'\]"):
        commands.take.propose(name="nail", quantity=1)
    assert len(nails.proposed) == before


def test_inside_a_command_a_proposal_is_refused_with_the_reason(node):
    def outer():
        return commands.add_item.propose(name="nail")

    command = Command(outer, name="outer")
    registry.add(command)
    try:
        with pytest.raises(CommandFailed, match=r"InsideTransaction: .*Call the other command directly"):
            command.propose()
    finally:
        registry.remove(command)


def test_without_a_node_nothing_is_proposed(node):
    propose.set_proposer_factory(None)
    with pytest.raises(NodeUnavailable, match="INSTALLED_APPS"):
        commands.add_item.propose(name="nail")
    propose.set_proposer_factory(lambda: node)
    node.unavailable = True
    with pytest.raises(NodeUnavailable, match="not there"):
        commands.add_item.propose(name="nail")
    node.unavailable = False
    assert commands.add_item.propose(name="nail")


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("NoLeader", NoLeader),
        ("Overloaded", Overloaded),
        ("NodeUnavailable", NodeUnavailable),
        ("PayloadTooLarge", PayloadTooLarge),
        ("NotLeader", NotProposed),
        ("Unheard", NotProposed),
        ("CommandFailed", NotProposed),
    ],
)
def test_a_refused_proposal_raises_the_error_that_the_node_named(nails, name, kind):
    """A name that is unknown, or that is not a refusal of a proposal, becomes NotProposed."""
    nails.refuse = lambda payloads: name
    with pytest.raises(kind, match="as told") as caught:
        commands.take.propose(name="nail", quantity=1)
    assert type(caught.value) is kind
    nails.refuse = lambda payloads: ""
    assert commands.take.propose(name="nail", quantity=1) == 99


def test_a_command_is_not_proposed_if_its_session_cannot_be_opened(node):
    node.answer_unknown = lambda payloads: True
    with pytest.raises(NoLeader, match="no client session could be opened within"):
        commands.add_item.using(timeout=0.5).propose(name="nail")
    node.answer_unknown = lambda payloads: False
    assert commands.add_item.propose(name="nail")


# Unknown outcomes


def test_the_outcome_of_a_proposal_with_a_lost_answer_can_be_asked_for(nails):
    nails.lose_answer = is_command
    with pytest.raises(OutcomeUnknown) as caught:
        commands.take.using(timeout=0.05).propose(name="nail", quantity=1)
    nails.lose_answer = lambda payloads: False
    nails.settle()
    proposal_id = caught.value.proposal_id
    assert proposal_id in str(caught.value)
    assert raftlog.outcome(proposal_id) == 99
    assert raftlog.outcome(proposal_id, timeout=5) == 99
    assert commands.take.using(proposal_id=proposal_id).propose(name="nail", quantity=1) == 99
    assert stock() == 99  # trying again under the same id applied nothing
    assert commands.take.propose(name="nail", quantity=1) == 98


def test_a_lost_proposal_is_applied_when_it_is_repeated_under_its_id(nails):
    nails.answer_unknown = is_command
    with pytest.raises(OutcomeUnknown, match="no answer") as caught:
        commands.take.propose(name="nail", quantity=1)
    nails.answer_unknown = lambda payloads: False
    with pytest.raises(OutcomeUnknown, match="not yet applied on this host"):
        raftlog.outcome(caught.value.proposal_id)
    again = commands.take.using(proposal_id=caught.value.proposal_id)
    assert again.propose(name="nail", quantity=1) == 99
    assert again.propose(name="nail", quantity=1) == 99


def test_outcome_raises_the_error_of_a_failed_command(nails):
    nails.lose_answer = is_command
    with pytest.raises(OutcomeUnknown) as caught:
        commands.take.using(timeout=0.05).propose(name="nail", quantity=1000)
    nails.settle()
    with pytest.raises(commands.OutOfStock, match="100 left"):
        raftlog.outcome(caught.value.proposal_id)


def test_a_late_answer_is_kept_for_outcome(nails):
    nails.hold = True
    with pytest.raises(OutcomeUnknown) as caught:
        commands.take.using(timeout=0.05).propose(name="nail", quantity=1)
    nails.release()
    nails.settle()
    assert propose._process.session.late
    assert raftlog.outcome(caught.value.proposal_id) == 99


def test_a_proposal_in_doubt_is_not_acknowledged(nails):
    nails.answer_unknown = is_command
    with pytest.raises(OutcomeUnknown) as caught:
        commands.take.propose(name="nail", quantity=1)
    nails.answer_unknown = lambda payloads: False
    for _ in range(3):
        commands.take.propose(name="nail", quantity=1)
    doubtful = int(caught.value.proposal_id.partition(":")[2])
    assert client_header(nails.proposed[-1]).acknowledged_below == doubtful
    commands.take.using(proposal_id=caught.value.proposal_id).propose(name="nail", quantity=1)
    commands.take.propose(name="nail", quantity=1)
    last = client_header(nails.proposed[-1])
    assert last.acknowledged_below == last.sequence
    assert stock() == 95


@pytest.mark.parametrize(
    "limits",
    [{"MAX_WINDOW": 3, "DOUBT_WINDOW": 0}, {"DOUBT_WINDOW": 3, "DOUBT_SECONDS": -1.0}],
    ids=["in number", "in time"],
)
def test_the_oldest_proposal_in_doubt_is_given_up_at_a_limit(nails, monkeypatch, limits):
    for name, value in limits.items():
        monkeypatch.setattr(client_session, name, value)
    nails.answer_unknown = is_command
    ids = []
    for _ in range(3):
        with pytest.raises(OutcomeUnknown) as caught:
            commands.take.propose(name="nail", quantity=1)
        ids.append(caught.value.proposal_id)
    nails.answer_unknown = lambda payloads: False
    for _ in range(3):
        commands.take.propose(name="nail", quantity=1)
    with pytest.raises(SessionExpired, match=r"is no longer stored: it was acknowledged") as looked_up:
        raftlog.outcome(ids[0])
    with pytest.raises(SessionExpired, match="no longer known") as repeated:
        commands.take.using(proposal_id=ids[0]).propose(name="nail", quantity=1)
    # A handler of OutcomeUnknown retries with this ID. Without it, the retry would be a second call.
    assert looked_up.value.proposal_id == repeated.value.proposal_id == ids[0]
    assert stock() == 97


def test_too_many_proposals_without_an_answer_raise_overloaded(nails, monkeypatch):
    monkeypatch.setattr(client_session, "MAX_WINDOW", 3)
    nails.hold = True
    threads = [threading.Thread(target=commands.take.propose, kwargs={"name": "nail", "quantity": 1}) for _ in range(3)]
    for thread in threads:
        thread.start()
    wait_until(lambda: len(nails.held) == 3)
    with pytest.raises(Overloaded, match="3 proposals of this process are pending, and at most 3"):
        commands.take.propose(name="nail", quantity=1)
    nails.release()
    for thread in threads:
        thread.join(10)
    assert commands.take.propose(name="nail", quantity=1) == 96


@pytest.mark.parametrize("proposal_id", ["", "x", "00:1", f"{'0' * 32}:0", f"{'0' * 32}:-1", f"{'0' * 32}:{2**63}"])
def test_an_invalid_proposal_id_is_refused(node, proposal_id):
    with pytest.raises(ValueError, match="is not a proposal ID"):
        raftlog.outcome(proposal_id)


def test_a_proposal_that_is_sent_twice_is_applied_once(nails):
    nails.hold = True
    results = []
    thread = threading.Thread(target=lambda: results.append(commands.take.propose(name="nail", quantity=1)))
    thread.start()
    wait_until(lambda: nails.held)
    nails.release(twice=True)
    thread.join(10)
    nails.settle()
    assert results == [99]
    assert stock() == 99


# Sessions


def test_a_process_uses_one_session_and_acknowledges_its_answers(nails):
    for _ in range(3):
        commands.take.propose(name="nail", quantity=1)
    headers = [client_header(payload) for payload in nails.proposed]
    assert [header.kind for header in headers] == [OPEN_SESSION, *[COMMAND] * 4]
    assert len({header.session for header in headers}) == 1
    assert [header.sequence for header in headers] == [0, 1, 2, 3, 4]
    assert [header.acknowledged_below for header in headers[1:]] == [1, 2, 3, 4]


def test_an_expired_session_is_replaced_and_the_command_applied_once(nails):
    nails.log_time += SESSION_TTL + 1
    assert commands.take.propose(name="nail", quantity=1) == 99
    assert len({client_header(payload).session for payload in nails.proposed}) == 2
    assert commands.take.propose(name="nail", quantity=1) == 98


@pytest.mark.parametrize("timeout", [0, -1, float("inf"), float("nan")])
def test_an_invalid_timeout_is_refused(nails, timeout):
    with pytest.raises(ValueError, match="must be above 0 and at most 86400 seconds"):
        commands.take.using(timeout=timeout).propose(name="nail", quantity=1)


def test_a_repeated_proposal_of_an_expired_session_is_not_applied(nails):
    """The entry may have been applied before the session ended. Only the caller can decide what to do."""
    nails.answer_unknown = is_command
    with pytest.raises(OutcomeUnknown) as caught:
        commands.take.propose(name="nail", quantity=1)
    nails.answer_unknown = lambda payloads: False
    nails.log_time += SESSION_TTL + 1
    with pytest.raises(SessionExpired, match="is no longer known"):
        commands.take.using(proposal_id=caught.value.proposal_id).propose(name="nail", quantity=1)
    assert stock() == 100


# Settings and unit tests


def test_the_limits_come_from_the_settings(node):
    with override_settings(RAFTLOG={"MAX_COMMAND_BYTES": 1024, "PROPOSAL_TIMEOUT": 3}):
        assert current_settings().proposal_timeout == 3
        with pytest.raises(PayloadTooLarge, match="the limit is 1024"):
            commands.add_item.propose(name="x" * 1024)
    assert current_settings().proposal_timeout == 10


def test_a_command_needs_no_node_in_a_unit_test(node):
    assert commands.add_item(name="screw") == Item.objects.get().pk
    assert COMMAND not in [payload[0] for payload in node.proposed]


def test_a_host_that_may_lag_does_not_take_an_unknown_session_for_an_ended_one(nails):
    """The entry that opened the session may still be on its way to this host."""
    proposal_id = f"{'ab' * 16}:1"
    nails.confirms = lambda: (0, "no leader can be reached")
    with pytest.raises(OutcomeUnknown, match="not yet applied on this host"):
        raftlog.outcome(proposal_id)
    nails.confirms = lambda: (nails.machine.last_applied, "")
    with pytest.raises(SessionExpired, match="its client session has ended"):
        raftlog.outcome(proposal_id)


def test_a_host_that_lags_finds_the_outcome_once_it_has_caught_up(nails):
    session_id = b"s" * 16
    body = commands.take.encode({"name": "nail", "quantity": 1}, 1 << 20)
    missed = [client_payload(OPEN_SESSION, session_id, 0, 0, b""), client_payload(COMMAND, session_id, 1, 0, body)]

    def catch_up():
        nails.propose(missed, 1.0, lambda outcomes: None)
        nails.settle()
        return nails.machine.last_applied, ""

    nails.confirms = catch_up
    assert raftlog.outcome(f"{session_id.hex()}:1") == 99
