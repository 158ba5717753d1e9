"""The way of a proposal to the leader, and the answer to each waiting caller."""

import msgspec
import pytest

from raftlog.exceptions import Overloaded
from raftlog.exceptions.proposals import LeaderBusy, NodeUnavailable
from raftlog.raft.consensus.entries import COMMAND, KEY, PLAIN, TRANSACTION, client_payload
from raftlog.raft.coordinator.lock_table import LockTable
from raftlog.raft.coordinator.messages import WriteLockClaim
from raftlog.raft.server.ports import (
    APPLIED,
    NOT_PROPOSED,
    UNKNOWN,
    CallRefusal,
    ForwardProposals,
    ForwardResponse,
    Outcome,
)
from raftlog.raft.server.proposals import RETRY_INTERVAL, Proposals
from tests.raft.server.fake_raft import FakeRaft

SESSION = b"s" * 16


@pytest.fixture
def raft():
    return FakeRaft()


@pytest.fixture
def proposals(raft):
    return Proposals(raft, LockTable(), lambda now: 0, max_waiting=3)


def payload(sequence, kind=PLAIN):
    return client_payload(kind, SESSION, sequence, 0, b"x")


def ended(answered):
    return [(outcome.key, outcome.status) for _, outcomes in answered for outcome in outcomes]


def done(outcomes):
    raise AssertionError("Proposals returns what is to be called, and calls nothing itself")


def test_a_leader_appends_and_the_applied_entry_answers_its_caller(proposals, raft):
    raft.lead()
    assert proposals.submit([([payload(1)], 10.0, done)], 0.0) == []
    assert raft.appended == [payload(1)]
    outcome = Outcome(payload(1)[KEY], APPLIED, 7, b"")
    assert proposals.resolve([outcome]) == [(done, [outcome])]
    assert len(proposals) == 0


def test_the_entry_of_another_caller_answers_no_caller_here(proposals, raft):
    raft.lead()
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    assert proposals.resolve([Outcome(payload(2)[KEY], APPLIED, 1, b"")]) == []


def test_a_follower_forwards_proposals_only_to_its_leader(proposals, raft):
    raft.follow("a", 2)
    proposals.submit([([payload(1), payload(2)], 10.0, done)], 0.0)
    assert proposals.take_forward("c", 0.0) is None
    message = proposals.take_forward("a", 0.0)
    assert message.payloads == [payload(1), payload(2)]
    assert (message.sender, message.recipient) == ("b", "a")
    assert proposals.take_forward("a", 0.0) is None


def test_without_a_leader_proposals_wait_and_go_to_the_next_one(proposals, raft):
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    raft.follow("c", 2)
    proposals.leadership_changed(now=0.1)
    assert proposals.take_forward("c", 0.0).payloads == [payload(1)]


def test_a_change_of_leader_places_everything_again(proposals, raft):
    """Safe, since a repeat is recognised by session and sequence when it is applied."""
    raft.lead(term=1)
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    raft.follow("c", 2)
    proposals.leadership_changed(now=0.1)
    assert proposals.take_forward("c", 0.0).payloads == [payload(1)]


def test_the_same_leader_in_the_same_term_gets_nothing_twice(proposals, raft):
    raft.follow("a", 2)
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    message = proposals.take_forward("a", 0.0)
    proposals.forward_answered(ForwardResponse(2, "a", "b", message.request_id, 7, ""), 0.05)
    proposals.leadership_changed(now=0.1)
    assert proposals.take_forward("a", 0.0) is None


def test_forwarded_proposals_are_placed_again_after_a_lost_connection(proposals, raft):
    raft.follow("a", 2)
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    proposals.take_forward("a", 0.0)
    proposals.peer_lost("a", now=0.1)
    assert proposals.expire(now=0.1 + RETRY_INTERVAL) == []
    assert proposals.take_forward("a", 0.0).payloads == [payload(1)]


def refuse(proposals, message, reason, now=0.1, text=""):
    response = ForwardResponse(2, "a", "b", message.request_id, 0, reason, text=text)
    return proposals.forward_answered(response, now)


def test_a_refusal_that_says_nothing_was_appended_leaves_no_doubt(proposals, raft):
    raft.follow("a", 2)
    proposals.submit([([payload(1)], 1.0, done)], 0.0)
    assert refuse(proposals, proposals.take_forward("a", 0.0), "not_leader") == []
    assert ended(proposals.expire(now=1.0)) == [(payload(1)[KEY], NOT_PROPOSED)]


def test_callers_hear_at_once_that_the_leader_is_overloaded(proposals, raft):
    raft.follow("a", 2)
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    [(_, [outcome])] = refuse(proposals, proposals.take_forward("a", 0.0), "overloaded")
    assert outcome.status == NOT_PROPOSED
    assert msgspec.msgpack.decode(outcome.result)[0] == "Overloaded"


@pytest.mark.parametrize(
    ("prepare", "status"),
    [
        (lambda raft: None, NOT_PROPOSED),  # no leader was ever known, so that the entry is in no log
        (lambda raft: raft.lead(), UNKNOWN),  # the entry is in the log, and may still be committed
    ],
)
def test_at_its_deadline_a_caller_learns_whether_the_outcome_is_unknown(proposals, raft, prepare, status):
    prepare(raft)
    proposals.submit([([payload(1)], 2.0, done)], 0.0)
    assert proposals.next_deadline == 2.0
    assert proposals.expire(now=1.9) == []
    assert ended(proposals.expire(now=2.0)) == [(payload(1)[KEY], status)]


def test_an_answer_without_a_leader_says_that_there_is_no_majority(proposals, raft):
    proposals.submit([([payload(1)], 1.0, done)], 0.0)
    [(_, [outcome])] = proposals.expire(now=1.0)
    name, text = msgspec.msgpack.decode(outcome.result)
    assert name == "NoLeader"
    assert "no majority of ['a', 'b', 'c']" in text


def test_callers_wait_for_a_leader_until_their_own_deadline(proposals, raft):
    raft.lead(term=1)
    proposals.submit([([payload(1)], 1000.0, done)], 0.0)
    raft.follow("", 2)
    proposals.leadership_changed(now=1.0)
    assert proposals.next_deadline == 1000.0
    assert ended(proposals.expire(now=999.0)) == []
    assert ended(proposals.expire(now=1000.0)) == [(payload(1)[KEY], UNKNOWN)]


def test_more_than_the_limit_is_refused_at_once_and_the_rest_is_taken(proposals, raft):
    raft.lead()
    refused = proposals.submit([([payload(n) for n in range(1, 6)], 10.0, done)], 0.0)
    assert ended(refused) == [(payload(4)[KEY], NOT_PROPOSED), (payload(5)[KEY], NOT_PROPOSED)]
    assert raft.appended == [payload(1), payload(2), payload(3)]


def test_a_caller_on_a_new_connection_takes_its_old_place(proposals, raft):
    raft.lead()
    proposals.submit([([payload(1)], 10.0, done)], 0.0)

    def newer(outcomes):
        raise AssertionError

    proposals.submit([([payload(1)], 10.0, newer)], 0.5)
    assert raft.appended == [payload(1)]
    outcome = Outcome(payload(1)[KEY], APPLIED, 1, b"")
    assert proposals.resolve([outcome]) == [(newer, [outcome])]


def test_a_stopping_node_answers_everybody(proposals, raft):
    raft.lead()
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    assert ended(proposals.end_all(NodeUnavailable, "stopping")) == [(payload(1)[KEY], UNKNOWN)]


def test_a_leader_with_too_much_uncommitted_tries_again_soon(proposals, raft):
    raft.lead()
    raft.error = Overloaded("too much")
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    raft.error = None
    proposals.expire(now=RETRY_INTERVAL)
    assert raft.appended == [payload(1)]


def test_callers_continue_waiting_for_a_leader_that_takes_nothing_for_a_moment(proposals, raft):
    """A leader takes no proposals while it hands over, or while its disk is full."""
    raft.lead()
    raft.error = LeaderBusy("b is the leader but accepts no proposals: its disk is full")
    message = ForwardProposals(1, "c", "b", 5, [payload(1)])
    answer = proposals.propose_forwarded(message, now=0.0)
    assert (answer.first_index, answer.reason) == (0, "leader_busy")
    assert answer.text == "b is the leader but accepts no proposals: its disk is full"
    raft.follow("a", 2)
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    assert refuse(proposals, proposals.take_forward("a", 0.0), "leader_busy", text=answer.text) == []
    raft.follow("c", 3)
    proposals.leadership_changed(now=0.2)
    assert proposals.take_forward("c", 0.0).payloads == [payload(1)]


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_at_its_deadline_a_caller_learns_why_the_leader_took_nothing(proposals, raft, role):
    if role == "leader":
        raft.lead()
        raft.error = LeaderBusy("its disk is full")
        proposals.submit([([payload(1)], 1.0, done)], 0.0)
    else:
        raft.follow("a", 2)
        proposals.submit([([payload(1)], 1.0, done)], 0.0)
        refuse(proposals, proposals.take_forward("a", 0.0), "leader_busy", text="its disk is full")
    proposals.expire(now=RETRY_INTERVAL)
    [(_, [outcome])] = proposals.expire(now=1.0)
    assert outcome.status == NOT_PROPOSED
    assert b"no answer within the time limit; its disk is full" in outcome.result


def test_forwarded_proposals_are_appended_by_a_leader_and_refused_by_others(proposals, raft):
    message = ForwardProposals(1, "c", "b", 5, [payload(1)])
    refused = proposals.propose_forwarded(message, now=0.0)
    assert (refused.first_index, refused.reason) == (0, "not_leader")
    raft.lead()
    accepted = proposals.propose_forwarded(message, now=0.0)
    assert (accepted.first_index, accepted.request_id, accepted.recipient) == (1, 5, "c")
    assert raft.expected == ("c", 1)


def test_a_proposal_waits_until_the_leader_is_connected_again(proposals, raft):
    raft.follow("a", 2)
    proposals.submit([([payload(1)], 10.0, done)], 0.0)
    proposals.leadership_changed(now=0.1)
    assert proposals.take_forward("a", 0.0).payloads == [payload(1)]


def test_deadlines_of_answered_callers_are_forgotten(proposals, raft):
    raft.lead()
    proposals.submit([([payload(1)], 1.0, done)], 0.0)
    proposals.submit([([payload(2)], 2.0, done)], 0.0)
    proposals.resolve([Outcome(payload(1)[KEY], APPLIED, 1, b"")])
    assert proposals.next_deadline == 2.0
    proposals.resolve([Outcome(payload(2)[KEY], APPLIED, 2, b"")])
    assert proposals.next_deadline == float("inf")


# With a command worker


@pytest.fixture
def calls(proposals):
    return proposals.calls


def test_a_leader_queues_a_call_and_appends_only_entries(proposals, raft, calls):
    raft.lead()
    entry = client_payload(TRANSACTION, SESSION, 2, 0, b"x")
    proposals.submit([([payload(1, COMMAND), entry], 10.0, done)], 0.0)
    assert raft.appended == [entry]
    assert [(call.payload, call.deadline) for call in calls.take(0.0)] == [(payload(1, COMMAND), 10.0)]


def test_a_forwarded_call_keeps_the_time_that_it_has_left(proposals, raft, calls):
    raft.follow("a", 2)
    proposals.submit([([payload(1, COMMAND)], 10.0, done)], 0.0)
    message = proposals.take_forward("a", 4.0)
    raft.lead(term=2)
    assert not proposals.propose_forwarded(message, 100.0).reason
    assert [call.deadline for call in calls.take(100.0)] == [106.0]


def test_a_call_that_a_leader_has_queued_is_never_reported_as_not_proposed(proposals, raft, calls):
    raft.lead()
    proposals.submit([([payload(1, COMMAND)], 1.0, done)], 0.0)
    raft.follow("a", 2)
    proposals.leadership_changed(now=0.1)
    assert not calls
    assert refuse(proposals, proposals.take_forward("a", 0.1), "overloaded") == []
    assert ended(proposals.expire(now=1.0)) == [(payload(1, COMMAND)[KEY], UNKNOWN)]


def with_full_queue(proposals, *, is_final=True):
    proposals.calls.refusal_of = lambda *arguments: CallRefusal("full", is_final)
    return proposals


def forward_to_full_queue(proposals):
    """Return the ends of the callers, and the length of the leader's queue."""
    raft = FakeRaft()
    raft.lead(term=2)
    leader = with_full_queue(Proposals(raft, LockTable(), lambda now: 0, max_waiting=3))
    response = leader.propose_forwarded(proposals.take_forward("a", 0.0), 0.0)
    return ended(proposals.forward_answered(response, 0.0)), len(leader.calls)


def test_a_full_queue_refuses_a_followers_call_but_not_its_entry(proposals, raft):
    raft.follow("a", 2)
    proposals.submit([([payload(1, COMMAND), payload(2)], 10.0, done)], 0.0)
    assert forward_to_full_queue(proposals) == ([(payload(1)[KEY], NOT_PROPOSED)], 0)
    assert forward_to_full_queue(proposals) == ([], 0)


def test_a_full_queue_accepts_a_call_that_a_leader_may_have_accepted_before(proposals, raft):
    raft.lead()
    proposals.submit([([payload(1, COMMAND)], 10.0, done)], 0.0)
    raft.follow("a", 2)
    proposals.leadership_changed(now=0.0)
    assert forward_to_full_queue(proposals) == ([], 1)
    raft.lead(term=3)
    with_full_queue(proposals).leadership_changed(now=0.0)
    assert (proposals.expire(0.0), len(proposals.calls)) == ([], 1)


@pytest.mark.parametrize(("is_final", "ends_at"), [(True, 0), (False, 5)])
def test_the_leaders_own_call_is_refused_at_once_or_after_half_of_its_timeout(proposals, raft, is_final, ends_at):
    raft.lead()
    with_full_queue(proposals, is_final=is_final).submit([([payload(1, COMMAND)], 10.0, done)], 0.0)
    assert proposals.next_deadline == 0.0
    ends = {now: found for now in range(11) if (found := ended(proposals.expire(now)))}
    assert ends == {ends_at: [(payload(1)[KEY], NOT_PROPOSED)]}


@pytest.mark.parametrize("waiting", ["claim", "entry", "call"])
def test_a_group_is_not_extended_while_the_write_lock_keeps_anything_else_waiting(raft, waiting):
    locks = LockTable()
    proposals = Proposals(raft, locks, lambda now: 0, max_waiting=3)
    claims = [WriteLockClaim(payload(sequence)[KEY], "a process", 5.0, 5.0) for sequence in (1, 2)]
    locks.update("b", claims[:1], lambda claim: True, 0.0)
    locks.grant(1, 0.0)
    assert proposals.may_extend_group()
    if waiting == "claim":
        locks.update("b", claims, lambda claim: True, 0.0)
    else:
        locks.hold([payload(3, TRANSACTION if waiting == "entry" else COMMAND)], "c", 1, 0.0)
    assert not proposals.may_extend_group()
