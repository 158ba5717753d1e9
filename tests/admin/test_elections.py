"""The admin's page of elections lists the events that nodes remember."""

import re

import pytest
from msgspec.structs import asdict

from raftlog.node.history import KEPT_EVENTS, EventHistory
from raftlog.operations.inspection.requests import ListElectionEvents
from raftlog.operations.status.report import ClusterReport
from raftlog.raft.consensus import events as raft_events


@pytest.fixture
def page(with_admin):
    from raftlog.admin import elections

    return elections


def event(at, node_id, text):
    return {"at": at, "node_id": node_id, "text": text, "term": 3, "kind": "pre-candidate", "leader_id": ""}


def test_equal_events_of_a_node_become_one_row(page):
    again = "became pre-candidate in term 3: no majority for its pre-vote in time"
    said = [
        (9, "a", again),
        (8, "b", again),
        (7, "a", again),
        (6, "b", again),
        (5, "b", "x"),
        (4, "a", "y"),
        (3, "b", again),
    ]
    events = [event(*each) for each in said]
    found = [(each["node_id"], each["at"], each["times"]) for each in page.without_repeats(events)]
    assert found == [("a", 9, 2), ("b", 8, 2), ("b", 5, 1), ("a", 4, 1), ("b", 3, 1)]
    assert page.without_repeats(events)[1]["since"] == page.moment(6)


def test_without_events_there_are_no_rows(page):
    assert page.without_repeats([]) == []


def test_a_term_names_the_hand_over_that_began_it(page):
    def seen(at, node_id, term, kind, text="", leader_id=""):
        return {"at": at, "node_id": node_id, "text": text, "term": term, "kind": kind, "leader_id": leader_id}

    asked = "hands leadership over to b in term 1: asked for by ada on web-1"
    events = [
        seen(at=1, node_id="c", term=1, kind="leader", leader_id="c"),
        seen(at=2, node_id="c", term=1, kind="transfer", text=asked),
        seen(at=3, node_id="c", term=2, kind="stepped-down", text="stepped down, now in term 2"),
        seen(at=4, node_id="b", term=2, kind="leader", leader_id="b"),
        seen(at=5, node_id="b", term=2, kind="stepped-down", text="stepped down, now in term 2: no majority answers"),
        seen(at=6, node_id="a", term=3, kind="leader", leader_id="a"),
    ]
    reasons = [
        "node b stepped down (no majority answers)",
        "node c transferred leadership (asked for by ada on web-1)",
        "",
    ]
    assert [term["reason"] for term in page.terms_of(events)] == reasons


def test_the_first_sentence_says_who_leads_and_why(page):
    events = [
        event(1, "b", "follows c") | {"term": 2, "kind": "follows", "leader_id": "c"},
        event(2, "b", "became pre-candidate"),
        event(3, "b", "became leader") | {"kind": "leader", "leader_id": "b"},
    ]
    terms = page.terms_of(events)
    sentence = page.summary(ClusterReport(leader_id="b", term=3), terms)
    assert re.fullmatch(r"Node b has been the leader for .+, since node c stopped responding\.", sentence)
    assert page.summary(ClusterReport(leader_id="a", term=4), terms) == "Node a is the leader."
    assert "has no leader" in page.summary(ClusterReport(term=3), terms)


def test_the_failed_elections_of_an_outage_do_not_displace_earlier_terms(page):
    history = EventHistory("a")
    history.note_event(raft_events.LeaderFound(term=1, leader_id="b"))
    history.note_event(raft_events.BecamePreCandidate(term=1))
    history.note_event(raft_events.LeaderFound(term=2, leader_id="c"))
    for _ in range(KEPT_EVENTS):
        history.note_event(raft_events.BecamePreCandidate(term=2))
    history.note_event(raft_events.BecameLeader(term=3))
    answer = history.newest_events(ListElectionEvents(page.SHOWN_EVENTS, page.SHOWN_TERMS))
    terms = page.terms_of([asdict(each) | {"node_id": "a"} for each in answer])
    assert [(term["leader_id"], term["reason"]) for term in terms] == [
        ("a", "node c stopped responding"),
        ("c", "node b stopped responding"),
        ("b", ""),
    ]


def test_the_last_term_does_not_go_on_while_there_is_no_leader(page, monkeypatch):
    events = [event(1, "b", "became leader") | {"kind": "leader", "leader_id": "b"}]
    monkeypatch.setattr(page._shared, "events_of_all", lambda report: events)
    assert page.fragment_context(ClusterReport(leader_id="b", term=3))["terms"][0]["duration"] != "–"
    assert page.fragment_context(ClusterReport(term=3))["terms"][0]["duration"] == "–"
