"""Decides which fields of a row a member of the staff may see: those that the admin shows them (rule: secrets).

A ModelAdmin can only be asked about an object as it is now. Suppose that it limits a clerk to the employees of their
team, and that an employee has moved there from the board. The log still has the values from the time on the board.
So unless the admin treats all objects alike, earlier values and deleted rows are hidden. Only superusers see what no
admin can be asked about, which includes a model without one.
"""

import contextlib
from collections.abc import Collection, Iterable
from functools import cache
from typing import Any, NamedTuple

from django.apps import apps
from django.db import DatabaseError
from django.db.models import Field, Model
from django.http import HttpRequest

from raftlog.admin.model_admins import ModelPages, admins_of, has_model_permission
from raftlog.admin.pages import may
from raftlog.admin.stored_values import CONVERSION_ERRORS, has_one_spelling, python_value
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
        self._is_uniform = cache(self._has_uniform_grants)
        self._grants: dict[tuple[type[Model], str | None], list[Grant]] = {}

    def grants(self, model: type[Model], key: str | None) -> list[Grant]:
        """Return the grants for a row of a concrete model's table, or with None those that hold for any row."""
        self.look_up(model, [key])
        return self._grants[model, key]

    def look_up(self, model: type[Model], keys: Iterable[str | None]) -> None:
        """Find the grants of these rows together, which takes as few queries as for one."""
        missing = [key for key in dict.fromkeys(keys) if (model, key) not in self._grants]
        if None in missing:
            self._grants[model, None] = self._ask_about_any(model)
        rows = [key for key in missing if key is not None]
        if rows and self._is_uniform(model):
            self._grants |= {(model, key): self.grants(model, None) for key in rows}
        elif rows:
            found = self._ask_about_rows(model, rows)
            self._grants |= {(model, key): found.get(key, []) for key in rows}

    def needs_query(self, model: type[Model], key: str | None) -> bool:
        """Return whether grants() would have to look this row up."""
        return key is not None and (model, key) not in self._grants and not self._is_uniform(model)

    def shows(self, model: type[Model], key: Any, field_name: str = "") -> bool:
        """Return whether the user may see an object of any model.

        If `field_name` is given, the user must also be allowed to see that field's present value.
        """
        grants = self.grants(model._meta.concrete_model or model, str(key))
        return any(not field_name or field_name in grant.field_names for grant in grants)

    def _ask_about_any(self, model: type[Model]) -> list[Grant]:
        if model in (IdempotencyKey, ScheduledCall):  # their rows are arguments and results
            return [_all_fields(model)] if may(self.request, "read_arguments") else []
        if owner := _owner_of(model):
            is_shown = any(_field_of(model).name in grant.field_names for grant in self.grants(owner, None))
            return [_all_fields(model)] if is_shown else []
        if not self._registered(model):
            return [_all_fields(model)] if self.is_superuser else []
        grants = []
        for pages in map(self._pages, self._registered(model)):
            with contextlib.suppress(Exception):
                if pages.may_open and _covers_table(pages, model):
                    grants.append(Grant(pages.general_field_names))
        return grants

    def _ask_about_rows(self, model: type[Model], keys: list[str]) -> dict[str, list[Grant]]:
        if _owner_of(model):
            return self._ask_about_relation(model, keys)
        if not self._registered(model):
            return {key: self._ask_inlines(row) for key, row in _find(model, keys).items()}
        grants = {key: list(self.grants(model, None)) for key in keys}
        for pages in map(self._pages, self._registered(model)):
            with contextlib.suppress(Exception):
                if pages.may_open and not _covers_table(pages, model):
                    for key, grant in self._ask_pages(pages, model, keys).items():
                        grants[key].append(grant)
        return grants

    def _has_uniform_grants(self, model: type[Model]) -> bool:
        """Return whether all rows of the model's table have the same grants."""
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

    def _ask_pages(self, pages: ModelPages, model: type[Model], keys: list[str]) -> dict[str, Grant]:
        # The model of the pages may inherit from `model`, and have another primary key.
        own_keys = _primary_keys(pages.model, model._meta.pk, keys)
        shown = pages.shown_objects(own_keys.values())
        grants = {}
        for key, own_key in own_keys.items():
            if (each := shown.get(str(own_key))) is not None:
                grants[key] = Grant(each.field_names, None if self.is_superuser else each.instance)
        if self.is_superuser and (others := set(keys) - own_keys.keys()):
            gone = others - _primary_keys(model, model._meta.pk, others).keys()
            grants |= {key: Grant(pages.general_field_names) for key in gone}
        return grants

    def _ask_about_relation(self, through: type[Model], keys: list[str]) -> dict[str, list[Grant]]:
        """Return the grants for rows in the table of a ManyToManyField, by key.

        Such a row counts as a value of that field.
        """
        owner, field, rows = _owner_of(through), _field_of(through), _find(through, keys)
        of_gone_row = [_all_fields(through)] if self.is_superuser else self.grants(through, None)
        grants = {key: of_gone_row for key in keys if key not in rows}
        owner_keys = {key: str(row.serializable_value(field.m2m_field_name())) for key, row in rows.items()}
        self.look_up(owner, owner_keys.values())
        for key, row in rows.items():
            if self.shows(owner, owner_keys[key], field.name):
                grants[key] = [_all_fields(through)._replace(limited_to=row)]
        return grants

    def _ask_inlines(self, row: Model) -> list[Grant]:
        names: set[str] = set()
        for field in row._meta.concrete_fields:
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
    """Return whether these pages show every row of the model's table, and the same fields of each.

    A child model has only some of the rows of its parent's table.
    """
    return pages.model._meta.concrete_model is model and pages.is_uniform


def _owner_of(model: type[Model]) -> Any:
    """Return the model whose ManyToManyField has created this one, or False."""
    return model._meta.auto_created


def _field_of(through: type[Model]) -> Any:
    return next(each for each in _owner_of(through)._meta.local_many_to_many if each.remote_field.through is through)


def _all_fields(model: type[Model]) -> Grant:
    return Grant(frozenset(field.name for field in (*model._meta.fields, *model._meta.many_to_many)))


def _find(model: type[Model], keys: list[str]) -> dict[str, Model]:
    rows = model._base_manager
    try:
        if has_one_spelling(model._meta.pk):
            return {str(row.pk): row for row in rows.filter(pk__in=keys)}
        return {key: row for key in keys for row in rows.filter(pk=key)}
    except (DatabaseError, *CONVERSION_ERRORS):
        return {}


def _primary_keys(model: type[Model], field: Field[Any, Any], keys: Collection[str]) -> dict[str, Any]:
    """Map each of these values of a unique field to the primary key of its row, if that exists."""
    rows = model._base_manager.values_list(field.attname, "pk")
    if has_one_spelling(field):
        return {str(key): own_key for key, own_key in rows.filter(**{f"{field.name}__in": keys})}
    return {key: own_key for key in keys for _, own_key in rows.filter(**{field.name: key})}
