"""The page's narration: a line for each event.

Each node reports its own events in order, but the reports of different nodes overtake each other. A line therefore
says only what the reports so far prove.
"""

import itertools
import re
from collections import Counter
from typing import Any

KEPT = 30  # lines, and elections
# The reasons that a leader logs when it steps down, and their sentences. Any other reason is quoted as it is.
STEP_DOWNS = {
    r"no majority answered .*": "Node {node} has not heard from a majority in time, so it steps down.",
    r"(\S+) is in term (\d+)": "Node {node} learns that node {0} is already in term {1}, so it steps down.",
    r"(\S+) campaigns in term (\d+)": "Node {node} learns that node {0} is a candidate in term {1}, so it steps down.",
    r"(\S+) leads the newer term (\d+)": "Node {node} learns that node {0} leads term {1}, so it steps down.",
}


class Election:
    """What the nodes have reported about the votes of one term."""

    def __init__(self) -> None:
        self.votes: dict[str, str] = {}  # voter -> candidate
        self.losers: set[str] = set()  # the candidates that have given up
        self.is_announced = False
        self.is_decided = False

    def is_split(self, nodes: int) -> bool:
        """Return whether several candidates shared the votes, and nobody can win the term any more."""
        counts = Counter(self.votes.values())
        not_voted = nodes - len(self.votes)
        return len(counts) > 1 and counts.keys() <= self.losers and max(not_voted, *counts.values()) <= nodes // 2


class Story:
    """Adds each line to `view` under its own key, "line:<number>"."""

    def __init__(self, view: dict[str, Any]) -> None:
        self._view = view
        self._numbers = itertools.count(1)
        self._last = ""
        self._winner = 0  # the newest term that has a leader
        self._elections: dict[int, Election] = {}  # by term
        self._previous: dict[str, dict[str, Any]] = {}  # each node's latest event

    def say(self, text: str, kind: str = "") -> None:
        if text == self._last:
            return
        self._last = text
        number = next(self._numbers)
        self._view[f"line:{number}"] = [text, kind]
        self._view.pop(f"line:{number - KEPT}", None)

    def event(self, node_id: str, event: dict[str, Any], nodes: int) -> None:
        """Narrate an election event that a node reported."""
        kind, term = event["kind"], event["term"]
        previous = self._previous.get(node_id, {})
        self._previous[node_id] = event
        self._count_votes(node_id, event)
        self._tell_split_votes(nodes)
        if kind == "candidate":
            self._tell_candidate(node_id, term, has_timed_out=previous.get("kind") == "pre-candidate")
        elif kind == "leader" and term > self._winner:
            self._winner = term
            self.say(f"A majority of the {nodes} voted for node {node_id}. It is the leader now, in term {term}.", kind)
        elif kind == "transfer":
            self.say(f"Node {node_id} begins to hand its leadership over.")
        elif kind == "stepped-down":
            self.say(step_down(node_id, reason=event["text"].partition(": ")[2]), "down")

    def _count_votes(self, node_id: str, event: dict[str, Any]) -> None:
        kind, term = event["kind"], event["term"]
        election = self._elections.setdefault(term, Election())
        if kind == "candidate":
            election.votes[node_id] = node_id
        elif kind == "voted":
            election.votes[node_id] = event["text"].removeprefix("voted for ").split()[0]
        elif kind == "leader":
            election.is_decided = True
        for its_term, each in self._elections.items():
            has_moved_on = its_term < term or (its_term == term and kind in ("lost", "pre-candidate"))
            if has_moved_on and each.votes.get(node_id) == node_id:
                each.losers.add(node_id)
        if len(self._elections) > KEPT:
            del self._elections[min(self._elections)]

    def _tell_split_votes(self, nodes: int) -> None:
        for term, election in self._elections.items():
            if term > self._winner and not election.is_decided and election.is_split(nodes):
                election.is_decided = True
                self.say(f"The vote was split, so no candidate won term {term}.", "candidate")

    def _tell_candidate(self, node_id: str, term: int, *, has_timed_out: bool) -> None:
        """Narrate a term's first candidate. One that a leader has asked to take over has not timed out."""
        if term <= self._winner or self._elections[term].is_announced:
            return
        self._elections[term].is_announced = True
        subject = f"Node {node_id} has not heard from a leader, so it" if has_timed_out else f"Node {node_id}"
        self.say(f"{subject} becomes a candidate and requests votes for term {term}.", "candidate")

    def replaced(self, node_id: str, before: dict[str, Any], after: dict[str, Any]) -> None:
        """Narrate any entries that the node has discarded. One that was not on disk may have been lost in a kill."""
        gone = [
            index
            for index, term in terms(before).items()
            if index <= before["stored"] and terms(after).get(index, term if index <= after["last"] else 0) != term
        ]
        if gone:
            what = f"entry {gone[0]}, which was" if len(gone) == 1 else f"{len(gone)} entries, which were"
            self.say(f"Node {node_id} discards {what} never committed, and copies the leader's log.", "down")


def step_down(node_id: str, reason: str) -> str:
    """Return the sentence for a leader that has stepped down for this reason."""
    for pattern, sentence in STEP_DOWNS.items():
        if found := re.fullmatch(pattern, reason):
            return sentence.format(*found.groups(), node=node_id)
    return f"Node {node_id} steps down: {reason}." if reason else f"Node {node_id} steps down."


def terms(seen: dict[str, Any]) -> dict[int, int]:
    """Return the terms of a node's newest entries, by index."""
    found = seen.get("terms") or []
    return {seen["last"] - len(found) + 1 + position: term for position, term in enumerate(found)}
