"""The page's story names what happened in words that need no explanation."""

import pytest

from demo_site.room.story import Story


@pytest.fixture
def view():
    return {}


def lines(view):
    return [text for text, _ in view.values()]


def election(kind, term):
    return {"kind": kind, "term": term}


def test_an_election_has_a_line_for_the_question_and_one_for_the_answer(view):
    story = Story(view)
    story.event("a", election("candidate", 2), 3)
    story.event("b", election("candidate", 2), 3)
    story.event("a", election("candidate", 3), 3)
    story.event("a", election("leader", 3), 3)
    assert lines(view) == [
        "Node a has not heard from a leader, so it becomes a candidate and requests votes.",
        "The vote was split, so no candidate won. Node a tries again.",
        "A majority of the 3 voted for node a. It is the leader now, in term 3.",
    ]


@pytest.mark.parametrize(
    ("after", "told"),
    [
        ({"last": 9, "terms": [1, 1, 1, 2]}, []),  # one more
        ({"last": 8, "terms": [1, 1, 3]}, ["entry 8"]),
        ({"last": 7, "terms": [1, 3]}, ["2 entries"]),
    ],
)
def test_entries_that_a_node_throws_away_are_counted(view, after, told):
    Story(view).replaced("a", {"last": 8, "terms": [1, 1, 1]}, after)
    assert [line.removeprefix("Node a discards ").partition(" that")[0] for line in lines(view)] == told
