"""Converts the primary key of a changed row to the value that a query of its model returns.

The feed has SQLite's stored values, and PostgreSQL's text. `Field.to_python()` is not enough for either, because it is
meant for forms and fixtures. For example, it leaves SQLite's times without a time zone, and skips `from_db_value()`.
"""

from datetime import datetime
from typing import Any

from django.conf import settings
from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils import timezone


def as_python(field: models.Field[Any, Any], stored: Any, connection: BaseDatabaseWrapper) -> Any:
    """Return the value of one field of a key, or `stored` if that does not fit the field."""
    column = field.get_col(field.model._meta.db_table)
    try:
        value = _from_text(column.output_field, stored) if connection.vendor == "postgresql" else stored
        for convert in connection.ops.get_db_converters(column) + column.get_db_converters(connection):
            value = convert(value, column, connection)
    except Exception:  # noqa: BLE001  (the change may be older than a migration, and a custom field may raise anything)
        return stored
    return value


def _from_text(field: models.Field[Any, Any], text: str) -> Any:
    """Return the value that psycopg would have given to Django."""
    internal_type = field.get_internal_type()
    if internal_type == "BinaryField":
        return bytes.fromhex(text.removeprefix("\\x"))
    if hasattr(field, "from_db_value"):  # that method expects the value of the built-in field
        field = getattr(models, internal_type, models.TextField)()
    value = field.to_python(text)
    if isinstance(value, datetime) and timezone.is_aware(value) and not settings.USE_TZ:
        return timezone.make_naive(value, timezone.get_default_timezone())
    return value
