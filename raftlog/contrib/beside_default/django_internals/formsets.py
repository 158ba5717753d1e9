"""Makes a model formset work if the model's primary key is a one-to-one field to the other database.

The same replacement shows raftlog each form of a formset.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any, Final

from django.db.models import Model
from django.forms import BaseModelFormSet, ModelChoiceField

from raftlog.utils.upstream import require

require(BaseModelFormSet, "add_fields")

# Each function is called with the model whenever a model formset makes a form.
on_form: Final[list[Callable[[type[Model]], None]]] = []


def route_primary_keys(are_apart: Callable[[type[Model], type[Model]], bool]) -> None:
    """Make a formset's hidden primary key field ask the routers for its database. Call this once.

    Django's field would look for the target in the database of the form's instance.
    """
    add_fields = BaseModelFormSet.add_fields

    @wraps(add_fields)
    def add_routed_fields(formset: Any, form: Any, index: int | None) -> None:
        for listener in on_form:
            listener(formset.model)
        add_fields(formset, form, index)
        key = formset.model._meta.pk
        if key.is_relation and are_apart(formset.model, key.related_model):
            field = form.fields[key.name]
            queryset = field.queryset if isinstance(field, ModelChoiceField) else None
            if queryset is not None and queryset.db == form.instance._state.db:
                field.queryset = queryset.using(None)

    BaseModelFormSet.add_fields = add_routed_fields  # type: ignore[method-assign,assignment]
