"""The page's story names what happened in words that need no explanation."""

import pytest

from demo_site.room.story import Story
from raftlog.node.history import KINDS
from raftlog.raft.consensus.events import (
    BecameCandidate,
    BecameFollower,
    BecameLeader,
    BecamePreCandidate,
    ElectionLost,
    SteppedDown,
    VoteGranted,
)


@pytest.fixture
def view():
    return {}


def lines(view):
    return [text for text, _ in view.values()]


def told(*events, nodes=3):
    """Return the story of these pairs of a node and its event."""
    view = {}
    story = Story(view)
    for node_id, event in events:
        story.event(node_id, {"kind": KINDS[type(event)], "term": event.term, "text": str(event)}, nodes)
    return lines(view)


RIVALS = [("a", BecamePreCandidate(1)), ("a", BecameCandidate(2)), ("b", BecameCandidate(2))]


def test_an_election_has_a_line_for_the_question_and_one_for_the_answer():
    tries_again = [("a", BecamePreCandidate(2)), ("b", ElectionLost(2)), ("a", BecameCandidate(3))]
    assert told(*RIVALS, *tries_again, ("a", BecameLeader(3))) == [
        "Node a has not heard from a leader, so it becomes a candidate and requests votes for term 2.",
        "The vote was split, so no candidate won term 2.",
        "Node a has not heard from a leader, so it becomes a candidate and requests votes for term 3.",
        "A majority of the 3 voted for node a. It is the leader now, in term 3.",
    ]


@pytest.mark.parametrize(
    "events",
    [
        pytest.param([("a", BecameCandidate(2)), ("a", BecameCandidate(3))], id="one candidate"),
        pytest.param([*RIVALS, ("a", BecameCandidate(3)), ("b", BecameLeader(2))], id="the winner reports later"),
        pytest.param([*RIVALS, ("b", BecameLeader(2)), ("a", ElectionLost(2)), ("b", BecameFollower(3))], id="won"),
        pytest.param(
            [*RIVALS, ("c", VoteGranted(2, "b")), ("a", BecameCandidate(3)), ("b", BecameFollower(3))],
            id="the votes of a majority came too late",
        ),
    ],
)
def test_no_other_election_is_called_a_split_vote(events):
    assert [line for line in told(*events) if "split" in line] == []


def test_a_vote_is_not_split_while_the_other_nodes_can_still_elect_somebody():
    assert len(told(*RIVALS, ("a", BecameCandidate(3)), ("b", BecameFollower(3)), nodes=7)) == 2


def test_a_node_that_was_asked_to_take_over_has_not_missed_its_leader():
    assert told(("b", BecameCandidate(2))) == ["Node b becomes a candidate and requests votes for term 2."]


def test_a_late_report_does_not_announce_an_earlier_term():
    [line] = told(("a", BecameLeader(3)), ("b", BecameCandidate(2)), ("b", BecameLeader(2)))
    assert "node a" in line


@pytest.mark.parametrize(
    ("reason", "sentence"),
    [
        ("no majority answered for an election timeout", "has not heard from a majority in time, so it steps down."),
        ("b is in term 5", "learns that node b is already in term 5, so it steps down."),
        ("b campaigns in term 5", "learns that node b is a candidate in term 5, so it steps down."),
        ("b leads the newer term 5", "learns that node b leads term 5, so it steps down."),
        ("its database differs from the others", "steps down: its database differs from the others."),
        ("", "steps down."),
    ],
)
def test_a_step_down_is_told_with_its_reason(reason, sentence):
    assert told(("a", SteppedDown(5, reason))) == [f"Node a {sentence}"]


def test_an_entry_that_a_kill_has_kept_from_the_disk_is_not_called_discarded(view):
    Story(view).replaced("a", {"last": 8, "stored": 7, "terms": [1, 1]}, {"last": 7, "terms": [1]})
    assert lines(view) == []


@pytest.mark.parametrize(
    ("after", "counted"),
    [
        ({"last": 9, "terms": [1, 1, 1, 2]}, []),  # one more
        ({"last": 8, "terms": [1, 1, 3]}, ["entry 8"]),
        ({"last": 7, "terms": [1, 3]}, ["2 entries"]),
    ],
)
def test_entries_that_a_node_throws_away_are_counted(view, after, counted):
    Story(view).replaced("a", {"last": 8, "stored": 8, "terms": [1, 1, 1]}, after)
    assert [line.removeprefix("Node a discards ").partition(",")[0] for line in lines(view)] == counted
