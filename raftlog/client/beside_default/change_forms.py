"""Saves a change form of the admin together with its inlines from the other database.

The admin opens a transaction only on the database of the form's own model.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from django.db import DEFAULT_DB_ALIAS, transaction
from django.db.models import ForeignObjectRel, Model
lazy from django.http import HttpRequest

from raftlog.client.beside_default.relations import are_apart
from raftlog.client.beside_default.writes import admin_action


@contextmanager
def change_form(model: type[Model], request: HttpRequest) -> Iterator[None]:
    """The replicated database commits first, because its commit is the one that a conflict or a failover can fail."""
    with ExitStack() as stack:
        if request.method == "POST" and _may_have_inlines_elsewhere(model):
            stack.enter_context(transaction.atomic(using=DEFAULT_DB_ALIAS))
            stack.enter_context(admin_action())
        yield


def _may_have_inlines_elsewhere(model: type[Model]) -> bool:
    fields = model._meta.get_fields(include_hidden=True)
    return any(isinstance(each, ForeignObjectRel) and are_apart(model, each.related_model) for each in fields)
