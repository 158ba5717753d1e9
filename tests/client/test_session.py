"""A caller can repeat a proposal by its id. The session finds late answers, and never guesses an unknown outcome."""

import msgspec
import pytest

from raftlog.client import propose
from raftlog.commands.decorator import Command
from raftlog.commands.values import codec
from raftlog.exceptions import OutcomeUnknown, SessionExpired
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.raft.consensus.entries import client_header
from raftlog.raft.server.ports import APPLIED, NOT_PROPOSED, REFUSED
from tests.client.silent_node import node

__all__ = ["node"]  # the fixture


def take(*, amount: int) -> int:
    return amount


COMMAND = Command(take, name="test.take")
# The cluster has forgotten the result, since a later proposal has acknowledged it.
REFUSAL = msgspec.msgpack.encode(("AlreadyAnswered", "below 7, was answered before"))


def give_up():
    """Propose without an answer in time. Returns the proposal id."""
    with pytest.raises(OutcomeUnknown) as caught:
        COMMAND.using(timeout=0.01).propose(amount=3)
    return caught.value.proposal_id


def test_a_retry_returns_the_late_answer(node):
    proposal_id = give_up()
    node.answer(0, APPLIED, codec.encode(3))
    assert COMMAND.using(timeout=5, proposal_id=proposal_id).propose(amount=3) == 3
    assert len(node.asked) == 1


def test_a_refused_retry_returns_the_first_answer_if_that_has_come_meanwhile(node, monkeypatch):
    """A later proposal has acknowledged the first answer. So the node has forgotten it, and refuses the retry."""
    proposal_id = give_up()
    ask = node.propose

    def late_answer_first(payloads, timeout, done):
        ask(payloads, timeout, done)
        node.answer(0, APPLIED, codec.encode(3))
        node.answer(1, REFUSED, REFUSAL)

    monkeypatch.setattr(node, "propose", late_answer_first)
    assert COMMAND.using(timeout=5, proposal_id=proposal_id).propose(amount=3) == 3
    headers = [client_header(payload) for payload, _ in node.asked]
    assert headers[0].sequence == headers[1].sequence


def test_a_refused_retry_without_a_first_answer_raises_session_expired(node, monkeypatch):
    proposal_id = give_up()
    ask = node.propose

    def refuse(payloads, timeout, done):
        ask(payloads, timeout, done)
        node.answer(1, REFUSED, REFUSAL)

    monkeypatch.setattr(node, "propose", refuse)
    with pytest.raises(SessionExpired, match="no longer known"):
        COMMAND.using(timeout=5, proposal_id=proposal_id).propose(amount=3)


def test_an_answer_that_comes_while_the_caller_gives_up_is_returned(node, monkeypatch):
    give_up = propose.ClientSession.give_up

    def answered_first(session, proposals):
        node.answer(0, APPLIED, codec.encode(3))
        return give_up(session, proposals)

    monkeypatch.setattr(propose.ClientSession, "give_up", answered_first)
    assert COMMAND.using(timeout=0.01).propose(amount=3) == 3


@pytest.mark.parametrize("raised", [True, False])
def test_a_retry_that_is_not_proposed_leaves_the_outcome_unknown_and_unacknowledged(node, monkeypatch, raised):
    """The earlier attempt may still be applied. After NotProposed, the caller might do the work twice."""
    proposal_id = give_up()
    ask = node.propose

    def refuse(payloads, timeout, done):
        if raised:
            raise NodeUnavailable("down")
        ask(payloads, timeout, done)
        node.answer(1, NOT_PROPOSED, msgspec.msgpack.encode(("NoLeader", "no leader")))

    monkeypatch.setattr(node, "propose", refuse)
    with pytest.raises(OutcomeUnknown, match=r"retry could not be proposed \((down|no leader)\)") as caught:
        COMMAND.using(timeout=5, proposal_id=proposal_id).propose(amount=3)
    assert caught.value.proposal_id == proposal_id
    monkeypatch.setattr(node, "propose", ask)
    give_up()
    assert client_header(node.asked[-1][0]).acknowledged_below == client_header(node.asked[0][0]).sequence


def test_acknowledgements_end_before_the_lowest_sequence_in_doubt(node):
    """The order in which callers gave up does not matter: one with a short time limit does so before an earlier one."""
    session = propose._process.current()
    session.open(1)
    proposals = [session.submit(b"", 1) for _ in range(4)]
    sequences = [each.sequence for each in proposals]
    for position in (3, 1, 0):
        session.give_up(proposals[position])
    node.answer(2, APPLIED, codec.encode(None))
    below = []
    for position in (0, 3, 1):
        session.submit(b"", 1)
        below.append(client_header(node.asked[-1][0]).acknowledged_below)
        node.answer(-1, APPLIED, codec.encode(None))
        session.mark_resolved(sequences[position])
    assert below == [sequences[0], sequences[1], sequences[1]]
    session.submit(b"", 1)
    header = client_header(node.asked[-1][0])
    assert header.acknowledged_below == header.sequence
