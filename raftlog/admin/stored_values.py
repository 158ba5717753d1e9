"""Converts the keys and values of a described change (operations/inspection/entries.py) to those of its model."""

import datetime
import json
import re
from typing import Any, Final

from django.conf import settings as django_settings
from django.core.exceptions import ValidationError
from django.db import connections, models
from django.db.models import Model
from django.utils import timezone

from raftlog.apply.metadata.table_names import models_by_table
from raftlog.conf import current_settings
from raftlog.operations.inspection.secrets import is_hidden

ROW_OPERATIONS: Final = ("insert", "update", "add", "delete")
# What python_value() raises if the field had another type when the value was stored.
CONVERSION_ERRORS: Final = (ValidationError, ValueError, TypeError, LookupError, ArithmeticError)


def key_of(change: dict[str, Any]) -> str | None:
    """Return the primary key of a changed row as text, or None if the key is hidden, composite or not in the entry."""
    model = models_by_table().get(change.get("table", ""))
    if model is None or change["operation"] not in ROW_OPERATIONS:
        return None
    pk = model._meta.pk
    # The key may have had another name when the entry was written, or its name may be unknown.
    if change["operation"] == "insert":
        values = change["values"] or {}
        first = next(iter(values.values()), None)
        value = values.get(pk.column, first if model._meta.local_concrete_fields[0] is pk else None)
    elif len(key := change["key"] or {}) != 1:
        return None
    elif change["operation"] == "add":
        parameters = key.get(f"{pk.column} = ?")
        value = parameters[0] if isinstance(parameters, list) else None
    else:
        (value,) = key.values()
    return None if value is None or is_hidden(value) else key_as_text(model, value)


def split_by_row(change: dict[str, Any]) -> list[dict[str, Any]]:
    """Return an addition as one change for each row, if its condition lists the keys of exactly the changed rows.

    For example, Django updates an inherited field with `WHERE id IN (...)`. Any other change is returned as it is.
    """
    model = models_by_table().get(change.get("table", ""))
    if model is None or change["operation"] != "add" or not change["key"]:
        return [change]
    ((condition, parameters),) = change["key"].items()
    column = model._meta.pk.column or ""
    test = re.search(rf"(?:^\(?| AND ){re.escape(column)} (= \?|IN \([?, ]+\))(?=\)*$|\)* AND )", condition)
    if test is None or not _is_conjunction(condition) or not isinstance(parameters, list):
        return [change]
    first = condition.count("?", 0, test.start())
    keys = parameters[first : first + test[1].count("?")]
    if len(keys) != change["count"]:
        return [change]
    return [change | {"key": {f"{column} = ?": [key]}, "count": 1} for key in keys]


def _is_conjunction(condition: str) -> bool:
    """Return whether a condition joins its tests only with AND, so that each changed row has passed every test.

    Otherwise, a key in the condition may be that of another row.
    """
    words = set(re.findall(r"\b[A-Z]+\b", condition.replace("IS NOT NULL", "")))
    return words <= {"AND", "IN", "IS", "NULL"}


def key_as_text(model: type[Model], value: Any) -> str | None:
    """Return the same text for each form of a primary key, or None if the model cannot have that key."""
    try:
        return str(model._meta.pk.to_python(value))
    except ValidationError, ValueError, TypeError:
        return None


def has_one_spelling(field: Any) -> bool:
    """Return whether equal keys of this field have the same text.

    Otherwise only the database can tell that "1.5" is the row "1.50".
    """
    while field.is_relation:
        field = field.target_field
    if isinstance(field, models.IntegerField | models.UUIDField):
        return True
    return type(field) in (models.CharField, models.SlugField, models.TextField) and not field.db_collation


def python_value(field: Any, stored: Any) -> Any:
    """Convert a value from the form in which either database has stored it."""
    while field.is_relation:
        field = field.target_field
    # A custom conversion might decrypt the value.
    if stored is None or not type(field).to_python.__module__.startswith("django.db."):
        return stored
    if isinstance(field, models.JSONField):
        return json.loads(stored) if isinstance(stored, str) else stored
    if isinstance(field, models.DurationField) and isinstance(stored, int):
        return datetime.timedelta(microseconds=stored)
    value = field.to_python(stored)
    if isinstance(value, datetime.datetime) and django_settings.USE_TZ and timezone.is_naive(value):
        return timezone.make_aware(value, connections[current_settings().database].timezone)
    return value
