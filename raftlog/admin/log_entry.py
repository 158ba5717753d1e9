"""The page of one entry, or of one call in it: its arguments, its result or traceback, and its changed rows."""

import bisect
import datetime
import pprint
from typing import Any, Final
from urllib.parse import urlencode

import msgspec
from django.contrib.auth import get_user_model
from django.http import Http404, HttpRequest, HttpResponseBase
from django.utils.text import capfirst

from raftlog.admin.log_reader import log_unreadable, open_reader
from raftlog.admin.log_sentences import (
    MAX_CHANGES,
    VERBS,
    admin_url,
    names_of,
    user_names,
    users_of,
    without_bookkeeping,
    worded,
)
from raftlog.admin.log_values import FieldDisplay, as_cell, readable
from raftlog.admin.pages import TIMEOUT, render
from raftlog.admin.permissions import visibility_for
from raftlog.admin.row_access import RowAccess
from raftlog.admin.stored_values import key_of
from raftlog.apply.metadata.table_names import models_by_table
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, decode_apply_result
from raftlog.conf import Settings, current_settings
from raftlog.exceptions import RaftlogError
from raftlog.operations.ask import send
from raftlog.operations.inspection.entries import SUCCEEDED, Visibility, change_line
from raftlog.operations.inspection.requests import (
    GetAppliedEntries,
)
from raftlog.operations.inspection.secrets import database_message
from raftlog.raft.consensus.entries import proposal_key
from raftlog.raft.server.ports import APPLIED, FAILED
from raftlog.utils import hints

MAX_VALUE: Final = 2_000  # characters of an argument or a result


def view(request: HttpRequest, context: dict[str, Any], index: int) -> HttpResponseBase:
    settings, access = current_settings(), RowAccess(request)
    visible = visibility_for(access)
    context["title"] = f"Entry {index:,}"
    try:
        with open_reader(settings, access) as reader:
            is_in_log = reader.source.first_index <= index <= reader.source.last_index
            items = [item for item in reader.entries(index, index) if item["index"] == index] if is_in_log else []
        item = chosen_item(items, index, request.GET.get("call"))
    except (RaftlogError, OSError) as error:
        return render(request, "log_entry", context | {"problem": log_unreadable(error)})

    applied_at, result = application_of(settings, item)
    changes = [change for change in item.get("changes", ()) if change["operation"] != "counter"]
    names, display = user_names(access, users_of([item])), FieldDisplay(access)
    row_changes = [each for each in changes[:MAX_CHANGES] if each["operation"] in VERBS]
    display.look_up(row_changes)
    entry = worded(without_bookkeeping(item), names)
    rows = [changed_row(request, item, each, display) for each in row_changes]
    context |= {
        "item": item,
        "entry": entry,
        "user_url": user_url(access, entry["user"]),
        "applied_at": applied_at,
        "explanation": explanation_of(result, visible),
        "sees_arguments": visible.arguments,
        "arguments": [(name, as_text(value)) for name, value in (item.get("arguments") or {}).items()],
        "result": as_text(item["result"]) if "result" in item and visible.arguments else "",
        "rows": rows,
        "other_changes": [
            as_cell(change_line(each), MAX_VALUE) for each in changes[:MAX_CHANGES] if each["operation"] not in VERBS
        ],
        "unlisted": max(len(changes) - MAX_CHANGES, 0),
        "calls": [(each["call"], each["command"]) for each in items if len(items) > 1],
        "json_command": hints.for_playground(f"manage.py raft log --from {index} --limit 1 --json"),
    }
    return render(request, "log_entry", context)


def user_url(access: RowAccess, key: str) -> str:
    if not key:
        return ""
    model = get_user_model()
    return admin_url(access.request, model, key) if access.shows(model, key) else ""


def chosen_item(items: list[dict[str, Any]], index: int, call: str | None) -> dict[str, Any]:
    """Return the item of the call with this number, or the first. Raises Http404."""
    for item in items:
        if call is None or call == str(item.get("call")):
            return item
    raise Http404(f"this node's log has no such item in entry {index}. The entry may have been compacted")


def application_of(settings: Settings, item: dict[str, Any]) -> tuple[datetime.datetime | None, ApplyResult | None]:
    """Return when this node applied an entry, and its apply result, as far as the node remembers them."""
    index = item["index"]
    try:
        answer = send(settings, GetAppliedEntries(index, index), timeout=TIMEOUT)
    except RaftlogError, OSError:  # the entry was read without a node
        return None, None
    ends = [batch.last_index for batch in answer.moments]
    position = bisect.bisect_left(ends, index)
    applied_at = None
    # The node records batches by their last entry, so the oldest batch may start after this entry.
    if position < len(ends) and (position or index == ends[0]):
        applied_at = datetime.datetime.fromtimestamp(answer.moments[position].at, datetime.UTC)
    if "changes" not in item:
        return applied_at, None
    proposer = item.get("worker", item)
    key = proposal_key(bytes.fromhex(proposer["session"]), proposer["sequence"])
    for _index, found_key, status, result in answer.outcomes:
        if found_key == key and status in (APPLIED, FAILED):
            try:
                return applied_at, decode_apply_result(result)
            except msgspec.MsgspecError:
                break
    return applied_at, None


def explanation_of(result: ApplyResult | None, visible: Visibility) -> str:
    """Return the reason for an apply result, as far as the viewer may see it.

    The database's own message may quote a value. raftlog words all other reasons itself.
    """
    if result is None:
        return ""
    if result.kind is not ApplyStatus.REFUSED:
        return result.reason
    exception, colon, message = result.reason.partition(":")
    return exception + colon + database_message(exception, message) if visible.statements else exception


def changed_row(
    request: HttpRequest, item: dict[str, Any], change: dict[str, Any], display: FieldDisplay
) -> dict[str, Any]:
    model, key, operation = models_by_table().get(change["table"]), key_of(change), change["operation"]
    row: dict[str, Any] = {
        "action": capfirst(VERBS[operation]),
        "model": capfirst(names_of(model)[0]) if model else change["table"],
        "key": key or ", ".join(f"{name} {as_cell(value)}" for name, value in (change.get("key") or {}).items()),
        "columns": display.new_values(change),
        "is_hidden": change.get("key") is None and change.get("values") is None,
    }
    if model is not None and key is not None:
        row["history_query"] = urlencode({"model": model._meta.label_lower, "object": key})
        # The key of a row that was never added may belong to another row by now.
        if operation != "delete" and (operation != "insert" or item["outcome"] == SUCCEEDED):
            row["url"] = admin_url(request, model, key)
    return row


def as_text(value: Any) -> str:
    return as_cell(pprint.pformat(readable(value), width=100, sort_dicts=False), MAX_VALUE)
