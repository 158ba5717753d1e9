"""Keeps the admin from joining two databases by itself, and runs code around its forms."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from functools import wraps
from typing import Any

from django.contrib.admin import ModelAdmin, RelatedOnlyFieldListFilter
from django.contrib.admin.views.main import ChangeList
from django.db.models import ForeignKey, Model
from django.db.models.sql.query import Query
from django.http import HttpRequest

from raftlog.utils.upstream import require

require(ChangeList, "apply_select_related", "get_ordering_field")
require(ModelAdmin, "changeform_view", "changelist_view", "delete_view")
require(Query, "select_related")
require(RelatedOnlyFieldListFilter, "field_choices", "field_admin_ordering", "field_path")

type AreApart = Callable[[type[Model], type[Model]], bool]
type Manager = Callable[[type[Model], HttpRequest], AbstractContextManager[None]]


def avoid_joins(are_apart: AreApart) -> None:
    """Make the change list do without joins and subqueries between models that are apart. Call this once."""
    _select_within_database(are_apart)
    _order_by_key(are_apart)
    _fetch_keys_of_filter(are_apart)


def surround_forms(manager: Manager, of_deletion: Manager) -> None:
    """Patch the admin's views that save or delete objects, so that each runs inside the context manager `manager`.

    These are the views in which Django opens a transaction of its own. Call this once.

    Args:
        of_deletion: Used instead for the confirmed action "Delete selected", where only QuerySet.delete() is atomic.
    """
    ModelAdmin.changeform_view = _surrounded(ModelAdmin.changeform_view, manager)  # type: ignore[method-assign]
    ModelAdmin.delete_view = _surrounded(ModelAdmin.delete_view, manager)  # type: ignore[method-assign]

    def of_list(model: type[Model], request: HttpRequest) -> AbstractContextManager[None]:
        if "_save" in request.POST:
            return manager(model, request)
        is_deletion = request.POST.get("action") == "delete_selected" and request.POST.get("post")
        return of_deletion(model, request) if is_deletion else nullcontext()  # other actions are not atomic

    ModelAdmin.changelist_view = _surrounded(ModelAdmin.changelist_view, of_list)  # type: ignore[method-assign]


def _surrounded(view: Callable[..., Any], manager: Manager) -> Any:
    @wraps(view)
    def view_inside_manager(admin: Any, request: HttpRequest, *args: Any, **kwargs: Any) -> Any:
        with manager(admin.model, request):
            return view(admin, request, *args, **kwargs)

    return view_inside_manager


def _select_within_database(are_apart: AreApart) -> None:
    select = ChangeList.apply_select_related

    def pruned(model: type[Model], requested: dict[str, Any]) -> dict[str, Any]:
        targets: dict[str, Any] = {field.name: field.related_model for field in model._meta.get_fields()}
        kept = {}
        for name, nested in requested.items():
            if targets.get(name) is None:  # a filtered relation, or a mistake that Django reports
                kept[name] = nested
            elif not are_apart(model, targets[name]):
                kept[name] = pruned(targets[name], nested)
        return kept

    @wraps(select)
    def select_and_prune(*args: Any, **kwargs: Any) -> Any:
        queryset = select(*args, **kwargs)
        if isinstance(queryset.query.select_related, dict):
            queryset.query.select_related = pruned(queryset.model, queryset.query.select_related) or False
        return queryset

    ChangeList.apply_select_related = select_and_prune  # type: ignore[method-assign]


def _order_by_key(are_apart: AreApart) -> None:
    """Make the change list order by the column of a key that crosses the databases.

    Ordering by the key's name would use the Meta.ordering of its target.
    """
    find = ChangeList.get_ordering_field

    @wraps(find)
    def find_key(changelist: Any, *args: Any, **kwargs: Any) -> Any:
        found = find(changelist, *args, **kwargs)
        for field in changelist.model._meta.fields:
            if isinstance(field, ForeignKey) and field.name == found and are_apart(field.model, field.related_model):
                return field.attname
        return found

    ChangeList.get_ordering_field = find_key  # type: ignore[method-assign,assignment]


def _fetch_keys_of_filter(are_apart: AreApart) -> None:
    choices = RelatedOnlyFieldListFilter.field_choices

    @wraps(choices)
    def choices_without_subquery(spec: Any, field: Any, request: HttpRequest, model_admin: Any) -> Any:
        if not are_apart(model_admin.model, field.related_model):
            return choices(spec, field, request, model_admin)
        keys = model_admin.get_queryset(request).order_by().values_list(spec.field_path, flat=True).distinct()
        return field.get_choices(
            include_blank=False,
            limit_choices_to={f"{field.target_field.name}__in": list(keys)},
            ordering=spec.field_admin_ordering(field, request, model_admin),
        )

    RelatedOnlyFieldListFilter.field_choices = choices_without_subquery  # type: ignore[method-assign,assignment]
