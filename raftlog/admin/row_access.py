"""Decides which fields of a row a member of the staff may see: those that the admin shows them (rule: secrets).

A ModelAdmin can only be asked about an object as it is now. Suppose that it limits a clerk to the employees of their
team, and that an employee has moved there from the board. The log still has the values from the time on the board.
So unless the admin treats all objects alike, earlier values and deleted rows are hidden. Only superusers see what no
admin can be asked about, which includes a model without one.
"""

import contextlib
from functools import cache
from typing import Any, NamedTuple

from django.apps import apps
from django.db import DatabaseError
from django.db.models import Field, Model
from django.http import HttpRequest

from raftlog.admin.model_admins import ModelPages, admins_of, has_model_permission
from raftlog.admin.pages import may
from raftlog.admin.stored_values import CONVERSION_ERRORS, python_value
from raftlog.apply.metadata.tables import IdempotencyKey, ScheduledCall


class Grant(NamedTuple):
    """Allows seeing the primary key of a row, and these fields."""

    field_names: frozenset[str]
    limited_to: Model | None = None  # if given, only the values that this object has now

    def allows(self, field: Field[Any, Any], stored: Any) -> bool:
        if not (field.primary_key or field.name in self.field_names):
            return False
        if self.limited_to is None:
            return True
        try:
            return bool(python_value(field, stored) == field.value_from_object(self.limited_to))
        except CONVERSION_ERRORS:
            return False


class RowAccess:
    """For one request, because it remembers the answers. An admin that raises an exception grants nothing."""

    def __init__(self, request: HttpRequest) -> None:
        self.request = request
        self.is_superuser = bool(request.user.is_active and getattr(request.user, "is_superuser", False))
        self._pages = cache(lambda model: ModelPages(request, model))
        self._registered = cache(_registered_models)
        self._grants: dict[tuple[type[Model], str | None], list[Grant]] = {}

    def grants(self, model: type[Model], key: str | None) -> list[Grant]:
        """Return the grants for a row of a concrete model's table, or with None those that hold for any row."""
        if (model, key) not in self._grants:
            self._grants[model, key] = self._ask(model, key)
        return self._grants[model, key]

    def needs_query(self, model: type[Model], key: str | None) -> bool:
        """Whether grants() would have to look this row up."""
        return key is not None and (model, key) not in self._grants and not self._is_uniform(model)

    def shows(self, model: type[Model], key: Any, field_name: str = "") -> bool:
        """Whether the user may see an object of any model, and if one is named, the present value of this field."""
        grants = self.grants(model._meta.concrete_model or model, str(key))
        return any(not field_name or field_name in grant.field_names for grant in grants)

    def _ask(self, model: type[Model], key: str | None) -> list[Grant]:
        if key is not None and self._is_uniform(model):
            return self.grants(model, None)
        if model in (IdempotencyKey, ScheduledCall):  # their rows are arguments and results
            return [_all_fields(model)] if may(self.request, "read_arguments") else []
        if model._meta.auto_created:
            return self._ask_about_relation(model, key)
        if not self._registered(model):
            return [_all_fields(model)] if self.is_superuser else self._ask_inlines(model, key)
        grants = []
        for registered in self._registered(model):
            with contextlib.suppress(Exception):
                if (grant := self._ask_pages(self._pages(registered), model, key)) is not None:
                    grants.append(grant)
        return grants

    def _is_uniform(self, model: type[Model]) -> bool:
        """Whether all rows of the model's table have the same grants."""
        if model in (IdempotencyKey, ScheduledCall):
            return True
        if owner := _owner_of(model):
            return self._is_uniform(owner)
        if not self._registered(model):
            return self.is_superuser or not has_model_permission(self.request, model)
        try:
            return all(
                _covers_table(pages, model) for pages in map(self._pages, self._registered(model)) if pages.may_open
            )
        except Exception:  # noqa: BLE001  (depends on the project's admin)
            return False

    def _ask_pages(self, pages: ModelPages, model: type[Model], key: str | None) -> Grant | None:
        if not pages.may_open:
            return None
        if _covers_table(pages, model):
            return Grant(pages.general_field_names)
        if key is None:
            return None
        # The model of the pages may inherit from `model`, and have another primary key.
        rows = pages.model._base_manager.filter(**{model._meta.pk.name: key})
        if (own_key := rows.values_list("pk", flat=True).first()) is None:
            is_gone = not model._base_manager.filter(pk=key).exists()
            return Grant(pages.general_field_names) if self.is_superuser and is_gone else None
        if (shown := pages.shown_object(own_key)) is None:
            return None
        return Grant(shown.field_names, None if self.is_superuser else shown.instance)

    def _ask_about_relation(self, through: type[Model], key: str | None) -> list[Grant]:
        """A row in the table of a ManyToManyField is a value of that field."""
        owner: Any = _owner_of(through)
        field = next(each for each in owner._meta.local_many_to_many if each.remote_field.through is through)
        row = _find(through, key)
        if row is None:
            is_shown = any(field.name in grant.field_names for grant in self.grants(owner, None))
            is_gone = key is not None
            return [_all_fields(through)] if is_shown or (self.is_superuser and is_gone) else []
        if not self.shows(owner, row.serializable_value(field.m2m_field_name()), field.name):
            return []
        return [_all_fields(through)._replace(limited_to=row)]

    def _ask_inlines(self, model: type[Model], key: str | None) -> list[Grant]:
        if not has_model_permission(self.request, model) or (row := _find(model, key)) is None:
            return []
        names: set[str] = set()
        for field in model._meta.concrete_fields:
            related: Any = field.related_model
            for registered in self._registered(related._meta.concrete_model) if related else ():
                with contextlib.suppress(Exception):
                    if (parent := getattr(row, field.name)) is not None:
                        names |= self._pages(registered).inline_field_names(parent.pk, row)
        return [Grant(frozenset(names), row)] if names else []


def _registered_models(model: type[Model]) -> list[type[Model]]:
    """Return the models whose pages may show rows of this model's table: itself, its proxies and its children."""
    return [each for each in apps.get_models() if issubclass(each, model) and admins_of(each)]


def _covers_table(pages: ModelPages, model: type[Model]) -> bool:
    """A child model has only some of the rows of its parent's table."""
    return pages.model._meta.concrete_model is model and pages.is_uniform


def _owner_of(model: type[Model]) -> Any:
    """Return the model whose ManyToManyField has created this one, or False."""
    return model._meta.auto_created


def _all_fields(model: type[Model]) -> Grant:
    return Grant(frozenset(field.name for field in (*model._meta.fields, *model._meta.many_to_many)))


def _find(model: type[Model], key: str | None) -> Model | None:
    if key is None:
        return None
    try:
        return model._base_manager.filter(pk=key).first()
    except (DatabaseError, *CONVERSION_ERRORS):
        return None
