"""The filters of the "Log" page.

matches() decides, and sees only values that the viewer may see. Describing an entry takes far longer than reading it,
so may_match() first rules out most entries from their payload. It cannot do that for the words of a search, which may
match a field's label or a related object's name.
"""

import uuid
from typing import Any, Final

from django import forms
from django.apps import apps
from django.db.models import Model

from raftlog import parts
from raftlog.admin.english_form import EnglishForm
from raftlog.admin.log_reader import EXPECTED
from raftlog.admin.log_rows import rows_of
from raftlog.admin.log_search import LogSearch
from raftlog.admin.log_sentences import is_bookkeeping_table
from raftlog.admin.permissions import visibility_for
from raftlog.admin.row_access import RowAccess
from raftlog.admin.stored_values import key_as_text, key_of
from raftlog.admin.visible_rows import restrict_changes
from raftlog.apply.metadata.rejections import DUPLICATE
from raftlog.apply.metadata.table_names import names_in_feed
from raftlog.apply.transactions.write_set import (
    FAST_PATH,
    Addition,
    Outline,
    actor_of,
    decode_outline,
    decode_write_set,
)
from raftlog.exceptions.consensus import InvalidEntry
from raftlog.operations.inspection.entries import FAILED, REJECTED, ROLLED_BACK, SUCCEEDED
from raftlog.raft.consensus.entries import HEADER_BYTES, SCHEMA, TRANSACTION
from raftlog.raft.server import ports

ALL: Final = "all"
KINDS: Final = {
    "": "Commands and transactions",
    "command": "Commands",
    "transaction": "Transactions",
    "schema": "Schema changes",
    ALL: "Everything, with bookkeeping",
}
# The entries that can have an item of each kind. A command that changes the schema is in a schema entry.
_ENTRY_KINDS: Final = {
    "": {TRANSACTION, SCHEMA},
    "command": {TRANSACTION, SCHEMA},
    "transaction": {TRANSACTION},
    "schema": {SCHEMA},
}
FILTERED_OUTCOMES: Final = (SUCCEEDED, EXPECTED, FAILED, ROLLED_BACK, REJECTED)


class FilterForm(EnglishForm):
    before = forms.IntegerField(required=False, min_value=1)
    kind = forms.ChoiceField(required=False, choices=list(KINDS.items()))
    outcome = forms.ChoiceField(required=False, choices=[(name, name) for name in FILTERED_OUTCOMES])
    command = forms.CharField(required=False, max_length=200)
    actor = forms.CharField(required=False, max_length=255)
    model = forms.CharField(required=False, max_length=200)
    object = forms.CharField(required=False, max_length=200)
    # Not a regular expression, because a pathological one would block every thread of the node indefinitely.
    q = forms.CharField(required=False, max_length=200)

    def clean_model(self) -> type[Model] | None:
        label = self.cleaned_data["model"]
        try:
            return apps.get_model(label)._meta.concrete_model if label else None
        except LookupError, ValueError:
            raise forms.ValidationError("There is no model %(label)s.", params={"label": label}) from None

    def clean_object(self) -> str:
        model, given = self.cleaned_data.get("model"), self.cleaned_data["object"]
        if not given:
            return ""
        if model is None or (key := key_as_text(model, given)) is None:
            raise forms.ValidationError("To filter by object, choose a model and enter one of its primary keys.")
        return key


class LogFilter:
    """What one request is looking for. `user` is the key of the actor's user, or ""."""

    def __init__(self, wanted: dict[str, Any], user: str, access: RowAccess) -> None:
        self._kind, self._outcome, self._command = wanted["kind"], wanted["outcome"], wanted["command"]
        self._user, self._access = user, access
        self._visible = visibility_for(access)
        self._search = LogSearch(wanted["q"], access)
        model, key = wanted["model"], wanted["object"]
        # Asking first also exempts a row from the limit on lookups in a large entry.
        self._is_object_hidden = bool(key) and not access.shows(model, key)
        self._tables = frozenset(names_in_feed(model) if model else ())
        self._keys: dict[str, str] = {}  # table -> the key of the object's row there
        self._stored_keys: dict[str, list[Any]] = {}
        for owner, row_key in (rows_of(model, key) if key else {}).items():
            if access.shows(owner, row_key):
                self._keys |= dict.fromkeys(names_in_feed(owner), row_key)
                self._stored_keys |= dict.fromkeys(names_in_feed(owner), _stored_forms(owner, row_key))
        self._tables |= frozenset(self._keys)
        self._is_for_object = bool(key)

    @property
    def reads_values(self) -> bool:
        """Whether the filter searches values, so that hidden rows must be removed before matches() sees them.

        Without search words, matches() compares only one row, and hides that itself.
        """
        return bool(self._search.words)

    @property
    def shows_bookkeeping(self) -> bool:
        return self._kind == ALL or any(map(is_bookkeeping_table, self._tables))

    # Described entries

    def matches(self, item: dict[str, Any]) -> bool:
        actor = (item.get("actor") or {}).get("user")
        return (
            self._has_kind(item)
            and self._outcome in ("", item.get("outcome"))
            and self._command in ("", item.get("command"))
            and self._user in ("", actor)
            and (not self._tables or any(map(self._is_wanted_row, item.get("changes", ()))))
            and self._search.matches(item)
        )

    def _has_kind(self, item: dict[str, Any]) -> bool:
        if self._kind == ALL:
            return True
        if item["kind"] not in ([self._kind] if self._kind else ["command", "transaction"]):
            return False
        is_asked_for = self._command or self._tables or self._outcome == REJECTED or self._kind == "schema"
        return bool(is_asked_for) or not is_bookkeeping(item)

    def _is_wanted_row(self, change: dict[str, Any]) -> bool:
        table = change.get("table")
        if not self._is_for_object:
            return table in self._tables
        if table not in self._keys or key_of(change) != self._keys[table]:
            return False
        visible = dict(change)  # the key may come from a column that is hidden, because it has no field any more
        restrict_changes(self._access, [[visible]])
        return key_of(visible) == self._keys[table]

    # Payloads

    def may_match(self, payload: bytes, is_rejected: bool) -> bool:
        if self._is_object_hidden:
            return False
        if self._kind != ALL and payload[0] not in _ENTRY_KINDS[self._kind]:
            return False
        if payload[0] not in (TRANSACTION, SCHEMA):
            return True
        outline = decode_outline(payload)
        return outline is None or (self._outline_may_match(outline, is_rejected) and self._may_have_key(payload))

    def _outline_may_match(self, outline: Outline, is_rejected: bool) -> bool:
        calls = outline.group.calls if outline.group is not None else []
        if (self._outcome == REJECTED and not is_rejected) or self._kind == ("transaction" if calls else "command"):
            return False
        if self._outcome in (EXPECTED, FAILED) and not any(call.status == ports.FAILED for call in calls):
            return False
        if self._command and not any(call.name == self._command for call in calls):
            return False
        if self._tables and not any(name in self._tables for name, _digest in outline.tables):
            return False
        if self._user:
            actors = [outline.actor, *map(actor_of, calls)] if self._visible.arguments else []
            return any(actor is not None and actor.user == self._user for actor in actors)
        return True

    def _may_have_key(self, payload: bytes) -> bool:
        if not self._stored_keys or not all(self._stored_keys.values()):
            return True
        try:
            write_set = decode_write_set(memoryview(payload)[HEADER_BYTES:])
            for step in write_set.steps:
                if isinstance(step, Addition):
                    table, rows = step.table, [step.parameters]
                elif rows := getattr(step, "rows", []):
                    table = write_set.tables[step.table][0]  # type: ignore[union-attr,index]
                else:
                    continue
                is_wanted = table in self._stored_keys
                if is_wanted and write_set.flags & FAST_PATH:  # its rows have no keys yet
                    return True
                if is_wanted and any(key in row for row in rows for key in self._stored_keys[table]):
                    return True
        except InvalidEntry, IndexError:  # the entry is described without rows
            return False
        return False


def is_bookkeeping(item: dict[str, Any]) -> bool:
    """Return whether a call or a transaction is Django's or raftlog's own, or is a second copy of an entry."""
    if item.get("reason") == DUPLICATE:
        return True
    if "command" in item:
        return parts.is_system_command(item["command"])
    if "undecodable" in item:
        return False
    changes = [change for change in item["changes"] if change["operation"] != "counter"]
    return all(is_bookkeeping_table(change["table"]) for change in changes if "table" in change)


def _stored_forms(model: type[Model], key: str) -> list[Any]:
    """Return the values that an entry may have for a primary key, or none if they are not known."""
    value = model._meta.pk.to_python(key)
    if isinstance(value, uuid.UUID):
        return [key, value.hex]
    return [key, value] if isinstance(value, int | str) and not isinstance(value, bool) else []
