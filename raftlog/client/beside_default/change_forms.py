"""Saves a change form of the admin together with its inlines from the other database.

The admin opens a transaction only on the database of the form's own model. The replicated database commits first,
because its commit is the one that a conflict or a failover can fail.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Final

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.models import ForeignObjectRel, Model
lazy from django.http import HttpRequest

from raftlog.client.beside_default.relations import are_apart, is_replicated
from raftlog.client.beside_default.writes import admin_action

# While the form of a replicated model is being saved, what gives it a transaction on `default`.
_begin_on_default: Final[ContextVar[Callable[[], None] | None]] = ContextVar("raftlog_change_form", default=None)


@contextmanager
def change_form(model: type[Model], request: HttpRequest) -> Iterator[None]:
    """A replicated model's form needs `default` only if it turns out to have a local inline, so it survives outages."""
    with ExitStack() as stack:

        @cache
        def begin_on_default() -> None:
            stack.enter_context(transaction.atomic(using=DEFAULT_DB_ALIAS))
            stack.enter_context(admin_action())  # a hook of the replicated commit may write

        if request.method == "POST":
            if is_replicated(model) and not connections[DEFAULT_DB_ALIAS].in_atomic_block:
                stack.enter_context(_begin_on_default.set(begin_on_default))
            elif _may_have_inlines_elsewhere(model):
                begin_on_default()
        yield


def on_form_of_formset(model: type[Model]) -> None:
    """The admin validates the forms of all inlines before it saves anything."""
    if (begin := _begin_on_default.get()) and not is_replicated(model):
        begin()


def _may_have_inlines_elsewhere(model: type[Model]) -> bool:
    fields = model._meta.get_fields(include_hidden=True)
    return any(isinstance(each, ForeignObjectRel) and are_apart(model, each.related_model) for each in fields)
