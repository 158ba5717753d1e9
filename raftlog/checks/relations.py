"""Finds the relations between the replicated database and another one that cannot work (E018)."""

from collections.abc import Iterator
from typing import Any

from django.apps import apps
from django.db import models

from raftlog.client.beside_default.relations import is_replicated, may_cross


def find_crossing(alias: str) -> Iterator[tuple[str, str, str]]:
    """Yield the check's ID, message and hint, if there is such a relation."""
    found = {
        f"{model._meta.label}.{field.name}": field
        for model in apps.get_models()
        for field in model._meta.get_fields()
        if not isinstance(field, models.ForeignObjectRel) and field.model is model
        if _crosses(field) and not may_cross(field)
    }
    if found:
        labels = sorted(found)
        message = f"{', '.join(labels)}: one side is in DATABASES[{alias!r}], the other is not."
        yield "E018", message, _hint([found[label] for label in labels])


def _crosses(field: Any) -> bool:
    ends = [field.related_model, getattr(field.remote_field, "through", None)]
    if hasattr(field, "ct_field"):  # a GenericForeignKey looks for the content type in its own model's database
        ends += [each.related_model for each in field.model._meta.fields if each.name == field.ct_field]
    # Django's own checks report a model that is still a string.
    return len({is_replicated(end, for_write=True) for end in (field.model, *ends) if isinstance(end, type)}) > 1


def _hint(fields: list[Any]) -> str:
    keys = [field for field in fields if isinstance(field, models.ForeignKey) and not field.remote_field.parent_link]
    hint = "Put both models in the same database."
    if keys:
        key = keys[0]
        kind = "OneToOneField" if key.one_to_one else "ForeignKey"
        hint += (
            " Or change these two options of a key, and keep its name and its other options, so that its column stays: "
            f"{key.name} = models.{kind}({key.related_model._meta.label!r}, on_delete=models.DO_NOTHING, "
            "db_constraint=False). Deleting the row that it refers to then leaves the key as it is."
        )
    if len(keys) < len(fields):
        hint += (
            " Inheritance, many-to-many fields, generic relations and tags cannot cross databases. To replace one, "
            "first copy its rows to a model whose ForeignKey has on_delete=models.DO_NOTHING and db_constraint=False, "
            "and silence raftlog.E018 until then."
        )
    return hint
