"""The "Log" page: decoded entries, newest first, with the time they were applied and their outcome."""

from __future__ import annotations

import bisect
import contextlib
import datetime
from collections.abc import Iterator
from typing import Any, Final

import msgspec
from django import forms
from django.http import HttpRequest, HttpResponseBase
from django.utils.translation import gettext_lazy as _

from raftlog.admin.pages import TIMEOUT, node_not_responding, render
from raftlog.admin.permissions import visibility_for
from raftlog.apply.failures import read_failure, refusal_of
from raftlog.apply.transactions.results import ApplyStatus, decode_apply_result
from raftlog.conf import Settings, load_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import ask
from raftlog.operations.divergence.secrets import without_secret_literals, without_secrets
from raftlog.operations.inspection.entries import KIND_NAMES, Visibility, line_of, plain, shorten, time_of
from raftlog.operations.inspection.read_log import NodeSource, Reader, columns_of
from raftlog.raft.consensus.entries import proposal_key
from raftlog.raft.server.ports import APPLIED, FAILED, Outcome
from raftlog.utils.program import reword

PAGE_ENTRIES: Final = 50
SCANNED_ENTRIES: Final = 5_000  # entries searched for one filtered page
SCANNED_BYTES: Final = 8 << 20  # bytes of entries searched for one page; at least one entry is always read
DETAILS: Final = 20_000  # characters of one entry's details
STATUS: Final = {APPLIED: "applied", FAILED: "failed"}


class FilterForm(forms.Form):
    before = forms.IntegerField(required=False, min_value=1, label=_("Up to index"))
    term = forms.IntegerField(required=False, min_value=1, label=_("Term"))
    kind = forms.ChoiceField(
        required=False,
        choices=[("", _("any")), *((name, name) for name in sorted(KIND_NAMES.values()))],
        label=_("Kind"),
    )
    command = forms.CharField(required=False, max_length=200, label=_("Command"))
    # Not a regular expression, because a pathological one would block every thread of the node indefinitely.
    text = forms.CharField(required=False, max_length=200, label=_("Text"), help_text=_("Case-insensitive search."))

    def matches(self, entry: dict[str, Any]) -> bool:
        wanted = self.cleaned_data
        if any(wanted[name] and entry.get(name) != wanted[name] for name in ("term", "kind", "command")):
            return False
        return not wanted["text"] or wanted["text"].casefold() in line_of(entry).casefold()

    @property
    def is_filtered(self) -> bool:
        return any(self.cleaned_data[name] for name in ("term", "kind", "command", "text"))


def view(request: HttpRequest, context: dict[str, Any]) -> HttpResponseBase:
    form = FilterForm(request.GET or {})
    context |= {"form": form, "entries": [], "problem": ""}
    if form.is_valid():
        try:
            context |= found(load_settings(), form, visibility_for(request))
        except (RaftlogError, OSError) as error:
            context["problem"] = node_not_responding(error)
    return render(request, "log", context, status=200 if form.is_valid() else 400)


def found(settings: Settings, form: FilterForm, visible: Visibility) -> dict[str, Any]:
    """Return the entries for one page, and where the older ones start. Raises RaftlogError, OSError."""
    with contextlib.closing(NodeSource(settings)) as source, columns_of(settings.database) as columns:
        reader = PublicReader(source, columns, visible)
        last = min(form.cleaned_data["before"] or source.last_index, source.last_index)
        window = SCANNED_ENTRIES if form.is_filtered else PAGE_ENTRIES
        first = max(source.first_index, last - window + 1)
        entries, scanned_to = reader.newest(form.matches, first, last, PAGE_ENTRIES, SCANNED_BYTES)
        older = scanned_to - 1
        bounds = {
            "first_index": source.first_index,
            "last_index": source.last_index,
            "commit_index": source.commit_index,
            "scanned": (older + 1, last),
            "stopped_by_size": len(entries) < PAGE_ENTRIES and scanned_to > first,
            "scanned_bytes": SCANNED_BYTES,
            "older": older if older >= source.first_index else None,
            "newest": last == source.last_index,
        }
    if entries:
        add_outcomes(settings, entries, visible)
    return bounds | {"entries": [shown(entry) for entry in entries]}


class PublicReader(Reader):
    """Also hides visible values that have the name of a secret. It does so before a search, which could reveal them."""

    def entries(self, first: int, last: int) -> Iterator[dict[str, Any]]:
        for entry in super().entries(first, last):
            if entry.get("arguments"):
                entry["arguments"] = without_secrets(entry["command"], entry["arguments"])
            if entry.get("result") is not None:
                entry |= without_secrets(entry["command"], {"result": entry["result"]})
            for change in entry.get("changes", ()):
                for part in ("key", "values"):
                    if change.get(part):
                        change[part] = without_secrets(change["table"], change[part])
                if "sql" in change:
                    change["sql"] = without_secret_literals(change["sql"])
            yield entry


def add_outcomes(settings: Settings, entries: list[dict[str, Any]], visible: Visibility) -> None:
    """Add the time at which each entry was applied on this node, and its outcome, if the node remembers them."""
    indices = {"first": entries[-1]["index"], "last": entries[0]["index"]}
    answer = ask(settings, "applied", indices, timeout=TIMEOUT)
    ends = [last for last, _time in answer["moments"]]
    outcomes = {(index, key): (status, result) for index, key, status, result in answer["outcomes"]}
    for entry in entries:
        position = bisect.bisect_left(ends, entry["index"])
        # The node records batches by their last entry, so the oldest batch may start after this entry.
        if position < len(ends) and (position or entry["index"] == ends[0]):
            at = answer["moments"][position][1]
            entry["applied_at"] = datetime.datetime.fromtimestamp(at, datetime.UTC)
        proposer = entry.get("worker", entry)  # a call has the outcome in its entry only if that was applied
        if "session" in proposer:
            key = proposal_key(bytes.fromhex(proposer["session"]), proposer["sequence"])
            if (outcome := outcomes.get((entry["index"], key))) is not None:
                entry["end"] = end_of(entry, *outcome, visible=visible)


def end_of(entry: dict[str, Any], status: int, result: bytes, visible: Visibility) -> dict[str, str]:
    """Return {"status", "text"}, where the text is a command's result or the reason for a failure or conflict."""
    label = STATUS.get(status, "refused")
    try:
        if status not in STATUS:
            return {"status": label, "text": refusal_of(Outcome(b"", status, 0, result))[1]}
        if "command" in entry and status == APPLIED:
            return end_of_call(entry)
        if "changes" in entry:
            apply_result = decode_apply_result(result)
            # The database's own message may quote a value. raftlog words all other reasons itself.
            is_visible = visible.statements or apply_result.kind is not ApplyStatus.REFUSED
            text = apply_result.reason if is_visible else apply_result.reason.partition(":")[0]
            return {"status": apply_result.kind.name.lower().replace("_", " "), "text": text}
        return {"status": label, "text": read_failure(result).name if status == FAILED else ""}
    except msgspec.MsgspecError as error:
        return {"status": label, "text": _("cannot be decoded: %(error)s") % {"error": error}}


def end_of_call(call: dict[str, Any]) -> dict[str, str]:
    if call["outcome"] == "returned":
        return {"status": STATUS[APPLIED], "text": "" if call["result"] is None else shorten(call["result"])}
    name = call["exception"].rpartition(".")[2]
    return {"status": STATUS[FAILED], "text": name if call["message"] is None else f"{name}: {call['message']}"}


def shown(entry: dict[str, Any]) -> dict[str, Any]:
    return {**entry, "line": line_of(entry), "made_at": time_of(entry), "details": details_of(entry)}


def details_of(entry: dict[str, Any]) -> str:
    hidden = ("index", "term", "time", "kind", "committed", "applied_at", "end")
    kept = {name: value for name, value in entry.items() if name not in hidden}
    text = msgspec.json.format(msgspec.json.encode(plain(kept)), indent=2).decode()
    if len(text) <= DETAILS:
        return text
    command = reword(f"manage.py raft log --from {entry['index']} --limit 1 --json")
    note = _("%(count)s characters in total. To see them all, run: %(command)s")
    return f"{text[:DETAILS]}…\n({note % {'count': format(len(text), ','), 'command': command}})"
