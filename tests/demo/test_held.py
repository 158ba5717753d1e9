"""Slow motion holds back what is new in the messages between nodes, and nothing else."""

import pytest

from demo_site.room.held import PIECE, Gate, Pace
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD, EntryBatch, Run
from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse, RequestVoteResponse


class Clock:
    now = 100.0

    def __call__(self):
        return self.now


@pytest.fixture
def gate(monkeypatch):
    monkeypatch.setattr(Pace, "seconds", 1.0)
    monkeypatch.setattr(Pace, "by_steps", False)
    monkeypatch.setattr(Pace, "step", 0)
    return Gate(Clock())


def append(first, count=0, commit=0, term=2):
    """Entries `first` and following. Without a count, it is a heartbeat after entry `first`."""
    batch = EntryBatch(first, [Run(count, term, 0)] * (count > 0), [NO_OP_PAYLOAD] * count)
    return AppendEntries(term, "a", "b", first - 1, term, batch, commit, 1, "")


def stored(match, term=2):
    return AppendEntriesResponse(term, "b", "a", True, match, 0, 0, 1, "", match, 0)


def vote(pre_vote, granted=True):
    return RequestVoteResponse(3, "b", "a", granted, pre_vote, "", False, "")


def later(gate, seconds=1.0, *messages):
    gate._now.now += seconds
    return gate.pass_on(messages)


def test_entries_arrive_late_and_heartbeats_at_once(gate):
    assert gate.pass_on([append(1)]) == [append(1)]
    assert gate.pass_on([append(1, 2)]) == []
    [held] = gate.held
    assert (held.kind, held.first, held.last, held.due) == ("entries", 1, 2, 101.0)
    assert later(gate, 0.5, append(1)) == [append(1)]
    assert later(gate, 0.5) == [append(1, 2)]
    assert gate.held == ()


def test_entries_that_are_sent_again_arrive_once(gate):
    gate.pass_on([append(1, 2)])
    gate.pass_on([append(1, 3)])
    assert [(each.first, each.last) for each in gate.held] == [(1, 2), (3, 3)]
    assert later(gate) == [append(1, 2), append(3, 1)]
    assert gate.pass_on([append(1, 3)]) == []
    assert gate.held == ()


def test_a_peer_that_lacks_entries_gets_them_again(gate):
    gate.pass_on([append(1, 2)])
    gate.reset()
    gate.pass_on([append(1, 2)])
    assert later(gate) == [append(1, 2)]


def test_the_news_of_a_commit_arrives_late_and_the_heartbeat_continues_without_it(gate):
    gate.pass_on([append(5, commit=3)])
    assert gate.pass_on([append(5, commit=4)]) == [append(5, commit=3)]
    assert [each.kind for each in gate.held] == ["committed"]
    assert later(gate, 0.1, append(5, commit=4)) == [append(5, commit=3)]
    assert later(gate, 0.9) == [append(5, commit=4)]
    assert gate.pass_on([append(5, commit=4)]) == [append(5, commit=4)]


def test_the_news_that_a_disk_has_an_entry_arrives_late(gate):
    assert gate.pass_on([stored(4)]) == [stored(4)]
    assert gate.pass_on([stored(5), stored(4)]) == [stored(4)]
    assert later(gate) == [stored(5)]


def test_a_refusal_is_as_late_as_a_vote(gate):
    """If it came first, the candidate would ask again before its votes are there."""
    gate.pass_on([vote(pre_vote=False, granted=False)])
    assert [each.kind for each in gate.held] == ["no"]


def test_votes_arrive_late_and_once_but_questions_before_an_election_at_once(gate):
    assert gate.pass_on([vote(pre_vote=True)]) == [vote(pre_vote=True)]
    assert gate.pass_on([vote(pre_vote=False)]) == []
    assert later(gate, 0.5, vote(pre_vote=False)) == []
    assert later(gate, 0.5) == [vote(pre_vote=False)]


def test_a_long_message_is_sent_in_pieces_that_are_messages_too(gate):
    gate.pass_on([append(1, 2 * PIECE + 1)])
    assert later(gate) == [append(1, PIECE)]
    assert later(gate) == [append(1 + PIECE, PIECE), append(1 + 2 * PIECE, 1)]


def test_step_by_step_a_message_waits_for_the_step(gate):
    Pace.by_steps = True
    gate.pass_on([append(1, 1)])
    assert later(gate, 60) == []
    Pace.step += 1
    assert later(gate, 0) == []
    assert later(gate) == [append(1, 1)]


def test_live_everything_passes_and_what_was_held_goes_first(gate):
    gate.pass_on([append(1, 1)])
    Pace.seconds = 0.0
    assert gate.pass_on([append(2, 1)]) == [append(1, 1), append(2, 1)]


def test_a_message_of_an_older_term_is_lost(gate):
    gate.pass_on([append(1, 1)])
    assert later(gate, 0.5, append(1, term=3)) == [append(1, term=3)]
    assert later(gate) == []
