"""Shows columns, arguments and results as an English admin would. Secrets are hidden before this (log_reader.py)."""

import datetime
import re
import uuid
from collections import defaultdict
from collections.abc import Hashable, Iterable
from contextlib import suppress
from decimal import Decimal
from functools import cache
from typing import Any, Final

from django.contrib.admin.utils import display_for_field
from django.db import models
from django.utils.safestring import SafeString
from django.utils.text import capfirst

from raftlog.admin.row_access import RowAccess
from raftlog.admin.stored_values import has_one_spelling, python_value
from raftlog.apply.metadata.table_names import models_by_table
from raftlog.commands.values.secret_values import HIDDEN_NAME
from raftlog.operations.inspection.secrets import is_hidden
from raftlog.utils.english import english_text, in_english, value_text

MAX_CELL: Final = 200  # characters of a column's value
EMPTY: Final = "-"  # the admin's default for `empty_value_display`


class FieldDisplay:
    """For one request, because it remembers the names of related objects."""

    def __init__(self, access: RowAccess) -> None:
        self._access = access
        self._related_names: dict[tuple[Any, Any], str] = {}

    def new_values(self, change: dict[str, Any], limit: int = MAX_CELL) -> list[tuple[str, str]]:
        """Return the name and the new value of each visible field, in at most `limit` characters each."""
        model = models_by_table().get(change["table"])
        fields = {field.column: field for field in model._meta.local_concrete_fields} if model else {}
        for column in change.get("former_columns", ()):  # the name may belong to another field by now
            fields.pop(column, None)
        shown = []
        for column, value in (change.get("values") or {}).items():
            is_amount = change["operation"] == "add" and column.endswith("+")
            field = fields.get(column.removesuffix("+") if is_amount else column)
            if field is None:
                shown.append((column, as_cell(value, limit)))
            elif is_amount:
                amount = as_cell(value, limit)
                shown.append((_label_of(field), amount if amount.startswith("-") else f"+{amount}"))
            elif not (field.primary_key and change["operation"] == "insert" and _is_automatic(field)):
                text = self._display(field, value)
                shown.append((_label_of(field), text if _is_icon(text) else as_cell(text, limit)))
        return shown

    def _display(self, field: Any, stored: Any) -> Any:
        if is_hidden(stored) or isinstance(stored, bytes):
            return stored
        try:
            if field.is_relation and stored is not None:
                return self._related_name(field, stored)
            return _field_text(field, python_value(field, stored))
        except Exception:  # noqa: BLE001  (the field may have had another type, and its code is the project's)
            return stored

    def look_up(self, changes: Iterable[dict[str, Any]]) -> None:
        """Find the names of all objects to which these rows refer, in a few queries for each field."""
        keys = defaultdict(set)
        for change in changes:
            model, values = models_by_table().get(change["table"]), change.get("values") or {}
            for field in model._meta.local_concrete_fields if model else ():
                key = values.get(field.column) if field.is_relation else None
                is_visible = isinstance(key, Hashable) and key is not None and not is_hidden(key)
                if is_visible and (field, key) not in self._related_names:
                    keys[field].add(key)
        for field, each in keys.items():
            self._look_up_names(field, each)

    def _related_name(self, field: Any, key: Any) -> str:
        """Return the object's present name, or its key if it is gone, hidden from the viewer, or has no name."""
        if (field, key) not in self._related_names:
            self._look_up_names(field, {key})
        return self._related_names[field, key]

    def _look_up_names(self, field: Any, keys: set[Any]) -> None:
        model, target = field.related_model, field.target_field
        self._related_names |= {(field, key): str(key) for key in keys}
        if HIDDEN_NAME.search(model._meta.db_table):
            return
        with suppress(Exception):
            objects = _objects_by_key(model, target, keys)
            self._access.look_up(model._meta.concrete_model, (str(each.pk) for each in objects.values()))
            for key, related in objects.items():
                with suppress(Exception):  # the project's __str__() may raise anything
                    if self._access.shows(model, related.pk) and (name := _public_name(related)):
                        self._related_names[field, key] = name


@cache  # a search asks for each entry
def _label_of(field: Any) -> str:
    return str(capfirst(english_text(field.verbose_name)))


def _field_text(field: Any, value: Any) -> Any:
    """Return a value as an English admin shows it. Django would format numbers and times as the site does."""
    if not field.flatchoices and not isinstance(field, models.BooleanField):
        if isinstance(field, models.DecimalField) and isinstance(value, Decimal):
            return f"{value:.{field.decimal_places}f}"
        if isinstance(value, int | float | Decimal | datetime.date | datetime.time):
            return value_text(value)
    with in_english():
        return english_text(display_for_field(value, field, EMPTY, avoid_link=True))


def _objects_by_key(model: Any, field: Any, keys: set[Any]) -> dict[Any, models.Model]:
    """Map each of these stored values of a unique field to its object, if that exists."""
    rows, values = model._base_manager, {}
    for key in keys:
        with suppress(Exception):  # the field may have had another type
            values[key] = field.to_python(key)
    if not has_one_spelling(field):
        return {key: row for key, value in values.items() for row in rows.filter(**{field.name: value})}
    found = {field.value_from_object(row): row for row in rows.filter(**{f"{field.name}__in": values.values()})}
    return {key: found[value] for key, value in values.items() if value in found}


def _public_name(instance: models.Model) -> str:
    """Return the object's name, or "" if that contains the value of a secret column."""
    with in_english():
        name = str(instance)
    fields = [field for field in instance._meta.concrete_fields if HIDDEN_NAME.search(field.column or "")]
    secrets = [field.value_from_object(instance) for field in fields]
    return "" if any(str(secret) in name for secret in secrets if secret) else name


def _is_automatic(field: Any) -> bool:
    return isinstance(field, models.AutoField)


def _is_icon(text: Any) -> bool:
    return isinstance(text, SafeString) and text.startswith("<img ")


def without_icon(text: str) -> str:
    """Return a text as it is, and the word that an icon for a boolean stands for."""
    alternative = re.search(r'alt="(\w+)"', text) if _is_icon(text) else None
    return alternative[1] if alternative else text


def as_cell(value: Any, limit: int = MAX_CELL) -> str:
    text = "NULL" if value is None else value[:limit].hex() if isinstance(value, bytes) else str(value)
    return text if len(text) <= limit else f"{text[: limit - 1]}…"


class _Unquoted:
    """Text that appears without quotes in the repr() of a container."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return self._text


def readable(value: Any) -> Any:
    """Return a copy of an argument or a result, whose repr() has times, dates and decimals as the admin shows them."""
    if isinstance(value, dict):
        return {readable(key): readable(item) for key, item in value.items()}
    if type(value) in (list, tuple, set, frozenset):
        return type(value)(map(readable, value))
    if not isinstance(value, datetime.date | datetime.time | datetime.timedelta | Decimal | uuid.UUID):
        return value
    try:
        return _Unquoted(value_text(value))
    except ArithmeticError, ValueError:  # datetime.max has no local time
        return _Unquoted(str(value))
