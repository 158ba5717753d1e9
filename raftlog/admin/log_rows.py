"""Finds the rows that make up an object. With multi-table inheritance, each parent's table has some of its fields."""

from django.db import DatabaseError
from django.db.models import Model

from raftlog.admin.stored_values import CONVERSION_ERRORS, key_as_text


def rows_of(model: type[Model], key: str) -> dict[type[Model], str]:
    """Return the primary key of the object's row in the table of its concrete model and of each ancestor."""
    rows = {model: key}
    for parent, link in model._meta.parents.items():
        if link is None:
            continue
        # A second parent has keys of its own, as does the parent of a model that declares its primary key.
        parent_key = key if link.primary_key else _linked_key(model, key, link.attname)
        if parent_key is not None and (text := key_as_text(parent, parent_key)) is not None:
            rows |= rows_of(parent, text)
    return rows


def _linked_key(model: type[Model], key: str, column: str) -> object:
    """Return the value of `column` in the object with this primary key, or None if the object is gone."""
    try:
        return model._base_manager.filter(pk=key).values_list(column, flat=True).first()
    except (DatabaseError, *CONVERSION_ERRORS):
        return None
