"""The "Elections" page: the leader of each term, how long it led, and why leadership changed."""

import datetime
import threading
from typing import Any, Final

from django.http import HttpRequest, HttpResponseBase
from msgspec.structs import asdict

from raftlog.admin.pages import TIMEOUT, render, report_of_cluster
from raftlog.conf import current_settings
from raftlog.operations.ask import in_parallel, send
from raftlog.operations.inspection.requests import (
    ELECTION_CAUSES,
    ElectionEvent,
    ListElectionEvents,
)
from raftlog.operations.status.report import ClusterReport
from raftlog.raft.consensus.durations import format_duration
from raftlog.utils import clock

SHOWN_EVENTS: Final = 200
SHOWN_TERMS: Final = 50
BAR: Final = 600  # width of the timeline
SHARED: Final = 1.0  # seconds for which all viewers share the nodes' responses


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    return render(request, "elections", context | fragment_context(report_of_cluster()))


def fragment_context(report: ClusterReport) -> dict[str, Any]:
    events = _shared.events_of_all(report)
    terms = terms_of(events)
    if terms and report.leader_id is None:  # the term has ended, but no next term tells when
        terms[0]["duration"] = "–"
    shown = [event | {"moment": moment(event["at"])} for event in without_repeats(events)[:SHOWN_EVENTS]]
    context = {"report": report, "summary": summary(report, terms), "events": shown, "terms": terms}
    return context | {"bar": bar_of(terms), "bar_width": BAR}


def summary(report: ClusterReport, terms: list[dict[str, Any]]) -> str:
    """Say in one sentence who leads, for how long, and why."""
    if report.runs_in_clients:
        return "This host is the only member, so it always leads."
    if report.leader_id is None:
        return "The cluster has no leader, and cannot accept writes until a majority elects one."
    if not terms or terms[0]["term"] != report.term:
        return f"Node {report.leader_id} is the leader."
    if terms[0]["reason"]:
        return "Node {leader_id} has been the leader for {duration}, since {reason}.".format(**terms[0])
    return "Node {leader_id} has been the leader for {duration}.".format(**terms[0])


class SharedAnswer:
    """Queries the nodes once for all concurrent viewers. Thread-safe: the other viewers wait."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # protects the fields below; held while the nodes are asked
        self._question: Any = None  # the cache key of `_answer`
        self._answer: list[dict[str, Any]] = []
        self._until = float("-inf")  # when the answer is too old, by clock.monotonic()

    def events_of_all(self, report: ClusterReport) -> list[dict[str, Any]]:
        """Return the events that the nodes have recorded, newest first.

        The nodes are queried again after SHARED seconds, when the leader changes, and when a node goes up or down.
        """
        there = tuple(row.node_id for row in report.members if row.reachable)
        question = (current_settings().data_dir, report.term, report.leader_id, there)
        with self._lock:
            if question != self._question or clock.monotonic() >= self._until:
                self._answer = _ask_all(report)
                self._question, self._until = question, clock.monotonic() + SHARED
            return list(self._answer)


_shared = SharedAnswer()


def _ask_all(report: ClusterReport) -> list[dict[str, Any]]:
    settings = current_settings()
    targets = {row.node_id: row.address for row in report.members if row.reachable}

    def asked(node_id: str) -> list[ElectionEvent]:
        target = None if node_id == report.here else targets[node_id]
        return send(settings, ListElectionEvents(SHOWN_EVENTS, SHOWN_TERMS), target=target, timeout=TIMEOUT)

    # A node that has just gone down is left out, which loses little because the other nodes have the events too.
    answers = in_parallel(asked, targets)
    found = [asdict(event) | {"node_id": name} for name, events in answers.items() for event in events]
    return sorted(found, key=lambda event: event["at"], reverse=True)


def terms_of(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the terms that had a leader, newest first, each with its start, duration and cause."""
    first: dict[int, dict[str, Any]] = {}
    for event in sorted(events, key=lambda event: event["at"]):
        if event["leader_id"] and event["term"] not in first:
            first[event["term"]] = event
    causes = [event for event in events if event["kind"] in ELECTION_CAUSES]
    terms: list[dict[str, Any]] = []
    until = clock.wall_seconds()
    for term in sorted(first, reverse=True)[:SHOWN_TERMS]:
        event = first[term]
        before = [cause for cause in causes if cause["at"] <= event["at"] and cause["term"] in (term - 1, term)]
        previous = max((each for each in first if each < term), default=None)
        seconds = max(until - event["at"], 0.0)
        terms.append(
            {
                "term": term,
                "leader_id": event["leader_id"],
                "since": moment(event["at"]),
                "at": event["at"],
                "seconds": seconds,
                "duration": format_duration(seconds) if seconds >= 2 else "under 2 seconds",
                "reason": reason_for(cause_of(before), "" if previous is None else first[previous]["leader_id"]),
            }
        )
        until = event["at"]
    return terms


def reason_for(cause: dict[str, Any] | None, previous_leader: str) -> str:
    """Word the event that led to an election as a clause, or return "" if it explains nothing, as at startup."""
    if cause is None:
        return ""
    names = {"node": cause["node_id"], "leader": previous_leader}
    if cause["kind"] == "pre-candidate":
        return "" if previous_leader in ("", cause["node_id"]) else "node {leader} stopped responding".format(**names)
    clauses = {
        "transfer": "node %(node)s transferred leadership",
        "transfer-abandoned": "node %(node)s abandoned a leadership transfer",
        "stepped-down": "node %(node)s stepped down",
    }
    clause, detail = clauses[cause["kind"]] % names, cause["text"].partition(": ")[2]
    return f"{clause} ({detail})" if detail else clause


def cause_of(events: list[dict[str, Any]]) -> dict[str, Any] | None:
    """Return the latest event or, if a leader stepped down because of a leadership transfer, that transfer."""
    newest_last = sorted(events, key=lambda event: float(event["at"]))
    newest = newest_last[-1] if newest_last else None
    if newest is not None and newest["kind"] == "stepped-down":
        own = [event for event in newest_last[:-1] if event["node_id"] == newest["node_id"]]
        if own and own[-1]["kind"] == "transfer":
            return own[-1]
    return newest


def bar_of(terms: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the terms as segments of a bar, oldest first. Each is wide enough to be visible."""
    total = sum(term["seconds"] for term in terms) or 1.0
    leaders = sorted({term["leader_id"] for term in terms})
    widths = [max(BAR * term["seconds"] / total, 4.0) for term in reversed(terms)]
    scale, x, parts = BAR / sum(widths or [1.0]), 0.0, []
    for term, width in zip(reversed(terms), widths, strict=True):
        parts.append(
            {
                "x": round(x, 1),
                "width": round(width * scale, 1),
                "middle": round(x + width * scale / 2, 1),
                "color": leaders.index(term["leader_id"]) % 7,
                "term": term,
                "has_label": width * scale > 40,
            }
        )
        x += width * scale
    return parts


def without_repeats(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Collapse a node's consecutive identical events into the latest one, adding `times` and `since`."""
    kept: list[dict[str, Any]] = []
    last_of: dict[str, dict[str, Any]] = {}  # node -> its row that was kept last
    for event in events:
        last = last_of.get(event["node_id"])
        if last is not None and last["text"] == event["text"]:
            last |= {"times": last["times"] + 1, "since": moment(event["at"])}
        else:
            last_of[event["node_id"]] = {**event, "times": 1, "since": None}
            kept.append(last_of[event["node_id"]])
    return kept


def moment(at: float) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(at, datetime.UTC)
