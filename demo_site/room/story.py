"""The page's narration: a line for each event."""

import itertools
from typing import Any

KEPT = 30


class Story:
    """Adds each line to `view` under its own key, "line:<number>"."""

    def __init__(self, view: dict[str, Any]) -> None:
        self._view = view
        self._numbers = itertools.count(1)
        self._last = ""
        self._winner = 0  # the newest term that has a leader
        self._candidates: set[int] = set()  # terms in which somebody asked for votes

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
        if kind == "candidate":
            if term - 1 in self._candidates and self._winner != term - 1:
                self.say(f"The vote was split, so no candidate won. Node {node_id} tries again.", kind)
            elif term not in self._candidates:
                text = f"Node {node_id} has not heard from a leader, so it becomes a candidate and requests votes."
                self.say(text, kind)
            self._candidates.add(term)
        elif kind == "leader":
            self._winner = term
            self.say(f"A majority of the {nodes} voted for node {node_id}. It is the leader now, in term {term}.", kind)
        elif kind == "stepped-down":
            self.say(f"Node {node_id} can no longer reach a majority, so it steps down.", "down")

    def replaced(self, node_id: str, before: dict[str, Any], after: dict[str, Any]) -> None:
        """Narrate any entries that the node has discarded."""
        gone = [
            index
            for index, term in terms(before).items()
            if terms(after).get(index, term if index <= after["last"] else 0) != term
        ]
        if gone:
            what = f"entry {gone[0]}" if len(gone) == 1 else f"{len(gone)} entries"
            self.say(f"Node {node_id} discards {what} that no majority stored, and copies the leader's log.", "down")


def terms(seen: dict[str, Any]) -> dict[int, int]:
    """Index -> term of the newest entries of a node."""
    found = seen.get("terms") or []
    return {seen["last"] - len(found) + 1 + position: term for position, term in enumerate(found)}
