"""`raftlog.outcome()` says how a transaction ended whose answer came after its caller had given up."""

from unittest.mock import MagicMock, Mock

import pytest
from asgiref.sync import async_to_sync
from django.db import IntegrityError, OperationalError

import raftlog
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, encode_apply_result
from raftlog.apply.transactions.write_set import FORMAT, WriteSet
from raftlog.client.node_log import TRANSACTION_SUFFIX, NodeLog
from raftlog.commands.values import codec
from raftlog.exceptions.database import DatabaseLocked, DatabaseMissing, DatabaseReplaced, UniqueConflict
from raftlog.raft.server.ports import APPLIED, FAILED, NOT_PROPOSED, Outcome
from tests.client.silent_node import node  # noqa: F401  (a fixture)

EMPTY_WRITE_SET = WriteSet(format=FORMAT, base=0, flags=0, tables=[], steps=[], read_tables=[], read_rows=[])

REJECTIONS = [
    (ApplyStatus.CONFLICT, raftlog.exceptions.TransactionConflict),
    (ApplyStatus.UNIQUE_CONFLICT, UniqueConflict),
    (ApplyStatus.INTEGRITY, IntegrityError),
]


@pytest.fixture
def log():
    log = NodeLog()
    log.timeout = 0.01
    return log


def give_up(log):
    """Commit without an answer in time. Returns the proposal id."""
    with pytest.raises(raftlog.exceptions.OutcomeUnknown) as caught:
        log.commit(EMPTY_WRITE_SET, b"", None, None)
    assert isinstance(caught.value, OperationalError)
    return caught.value.proposal_id


def test_outcome_returns_none_for_a_transaction_that_was_committed_later(node, log):  # noqa: F811
    proposal_id = give_up(log)
    node.answer(0, APPLIED, encode_apply_result(ApplyResult(ApplyStatus.APPLIED)))
    assert raftlog.outcome(proposal_id) is None


@pytest.mark.parametrize(("kind", "error"), REJECTIONS)
def test_outcome_raises_the_error_of_a_transaction_that_changed_nothing(node, log, kind, error):  # noqa: F811
    proposal_id = give_up(log)
    node.answer(0, FAILED, encode_apply_result(ApplyResult(kind, "somebody was first")))
    with pytest.raises(error, match="somebody was first"):
        raftlog.outcome(proposal_id)


@pytest.mark.parametrize(
    ("kind", "error"),
    [
        (ApplyStatus.CONFLICT, raftlog.exceptions.OutcomeUnknown),
        (ApplyStatus.OLD_EPOCH, raftlog.exceptions.TransactionConflict),
    ],
)
def test_with_a_primary_only_a_rejection_on_all_hosts_is_final(node, log, kind, error, monkeypatch):  # noqa: F811
    proposal_id = give_up(log)
    node.answer(0, FAILED, encode_apply_result(ApplyResult(kind, "the reason")))
    monkeypatch.setattr("raftlog.commands.outcome.connections", {"default": Mock(vendor="postgresql")})
    with pytest.raises(error, match="the reason"):
        raftlog.outcome(proposal_id)


def test_a_late_refusal_is_the_end_of_a_transaction(node, log):  # noqa: F811
    proposal_id = give_up(log)
    node.answer(0, NOT_PROPOSED, b"")
    with pytest.raises(raftlog.exceptions.NotProposed):
        raftlog.outcome(proposal_id)


def test_a_late_refusal_does_not_hide_a_command_that_was_proposed_again(node, log, monkeypatch):  # noqa: F811
    proposal_id = give_up(log).removesuffix(TRANSACTION_SUFFIX)
    node.answer(0, NOT_PROPOSED, b"")
    monkeypatch.setattr("raftlog.commands.outcome._stored", lambda *_: Outcome(b"", APPLIED, 9, codec.encode("done")))
    assert raftlog.outcome(proposal_id) == "done"


def test_an_answer_that_comes_just_as_its_caller_gives_up_is_not_lost(node, log, monkeypatch):  # noqa: F811
    """The session acknowledges such an answer, so that `raftlog.outcome()` could not find it later."""
    given_up = raftlog.client.session.ClientSession.give_up

    def give_up_late(session, proposals):
        node.answer(0, APPLIED, encode_apply_result(ApplyResult(ApplyStatus.APPLIED)))
        return given_up(session, proposals)

    monkeypatch.setattr(raftlog.client.session.ClientSession, "give_up", give_up_late)
    assert log.commit(EMPTY_WRITE_SET, b"", None, None).kind is ApplyStatus.APPLIED


@pytest.mark.parametrize("look_up", [raftlog.outcome, async_to_sync(raftlog.aoutcome)], ids=["sync", "async"])
def test_a_lookup_does_not_wait_for_a_result_that_is_no_longer_stored(look_up, monkeypatch):
    answers = [raftlog.exceptions.SessionExpired("no longer stored", "id"), AssertionError("asked again")]
    monkeypatch.setattr("raftlog.commands.outcome._outcome", Mock(side_effect=answers))
    with pytest.raises(raftlog.exceptions.SessionExpired):
        look_up("id", timeout=60)


@pytest.mark.parametrize(
    "kind", [DatabaseLocked, DatabaseMissing, DatabaseReplaced, raftlog.exceptions.ReadNotConfirmed]
)
def test_a_failed_lookup_does_not_say_that_the_proposal_changed_nothing(node, log, kind, monkeypatch):  # noqa: F811
    proposal_id = give_up(log)
    applied = Outcome(b"", APPLIED, 9, encode_apply_result(ApplyResult(ApplyStatus.APPLIED)))
    monkeypatch.setattr("raftlog.commands.outcome._stored", Mock(side_effect=[kind("first"), kind("second"), applied]))
    monkeypatch.setattr("raftlog.commands.outcome.connections", MagicMock())
    with pytest.raises(raftlog.exceptions.OutcomeUnknown, match="cannot be read: first") as caught:
        raftlog.outcome(proposal_id)
    assert caught.value.proposal_id == proposal_id
    assert raftlog.outcome(proposal_id, timeout=60) is None
