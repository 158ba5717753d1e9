"""Makes a model formset work if the model's primary key is a one-to-one field to the other database."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

from django.db.models import Model
from django.forms import BaseModelFormSet, ModelChoiceField

from raftlog.utils.upstream import require

require(BaseModelFormSet, "add_fields", "get_queryset", "queryset")


def route_primary_keys(are_apart: Callable[[type[Model], type[Model]], bool]) -> None:
    """Call this once."""
    get_queryset, add_fields = BaseModelFormSet.get_queryset, BaseModelFormSet.add_fields

    def has_key_across(model: Any) -> bool:
        key = model._meta.pk
        return key.is_relation and are_apart(model, key.related_model)

    @wraps(get_queryset)
    def get_ordered_queryset(formset: Any) -> Any:
        """Django would order by the field's name, and so by the Meta.ordering of its target."""
        if has_key_across(formset.model):
            queryset = formset.model._default_manager.all() if formset.queryset is None else formset.queryset
            if not queryset.ordered:
                formset.queryset = queryset.order_by("pk")
        return get_queryset(formset)

    @wraps(add_fields)
    def add_routed_fields(formset: Any, form: Any, index: int | None) -> None:
        """Django's hidden field would look for the target in the database of the form's instance."""
        add_fields(formset, form, index)
        if has_key_across(formset.model):
            field = form.fields[formset.model._meta.pk.name]
            queryset = field.queryset if isinstance(field, ModelChoiceField) else None
            if queryset is not None and queryset.db == form.instance._state.db:
                field.queryset = queryset.using(None)

    BaseModelFormSet.get_queryset = get_ordered_queryset  # type: ignore[method-assign,assignment]
    BaseModelFormSet.add_fields = add_routed_fields  # type: ignore[method-assign,assignment]
