"""Saves a form of the admin together with what it writes to the other database, in its inlines or in save().

The forms are those that add, change or delete an object, and the edits in a list. The admin opens a transaction only
on the database of the form's own model. The replicated database commits first, because its commit is the one that
a conflict or a failover can fail.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, connections, router, transaction
from django.db.models import ForeignObjectRel, Model
lazy from django.http import HttpRequest

from raftlog.client.routing import is_replicated
from raftlog.contrib.beside_default.relations import are_apart
from raftlog.contrib.beside_default.transactions.writes import action_scope, admin_action
from raftlog.django_internals.handlers import wrapping_queries
from raftlog.sql.writes import may_write

# While the form of a replicated model is being saved, what is to end after it.
_after_form: Final[ContextVar[ExitStack | None]] = ContextVar("raftlog_change_form", default=None)


@contextmanager
def change_form(model: type[Model], request: HttpRequest) -> Iterator[None]:
    """Give a submitted form a transaction on each database that it writes to.

    A replicated model's form begins on `default` only once it is about to write there, so it survives an outage.
    """
    default = connections[DEFAULT_DB_ALIAS]
    with ExitStack() as stack:
        if request.method == "POST" and (_is_in_default(model) or _may_have_inlines_elsewhere(model)):
            if is_replicated(model) and not default.in_atomic_block:
                local = stack.enter_context(ExitStack())
                stack.enter_context(_after_form.set(local))
                stack.enter_context(wrapping_queries(default, _begin_before_write, is_outermost=True))
                stack.enter_context(action_scope())  # a hook of the replicated commit may write
            else:
                stack.enter_context(transaction.atomic(using=DEFAULT_DB_ALIAS))
                stack.enter_context(admin_action())
        yield


def bulk_deletion(model: type[Model], request: HttpRequest) -> AbstractContextManager[None]:
    """Give the deletion of selected local objects the transactions of their delete page.

    Django sends its signals inside a transaction on `default`, in which a receiver's replicated write would be refused.
    """
    return change_form(model, request) if _is_in_default(model) else nullcontext()


def on_form_of_formset(model: type[Model]) -> None:
    """Begin the change form's transaction on `default` if an inline's model is not replicated.

    This happens as early as the inline's form, because the admin validates all inlines before it saves anything, and
    the project may do the saving in a block of its own.
    """
    if _after_form.get() is not None and not is_replicated(model):
        _begin_on_default()


def before_joining_block(alias: str | None) -> None:
    if alias == DEFAULT_DB_ALIAS:
        _begin_on_default()


def _begin_before_write(
    execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]
) -> Any:
    if may_write(sql, context["connection"]):
        _begin_on_default()
    return execute(sql, params, many, context)


def _begin_on_default() -> None:
    """Begin a transaction on `default` that lasts until the change form ends, unless one is already open.

    A block that the project has opened there is its own decision.
    """
    if (stack := _after_form.get()) is not None and not connections[DEFAULT_DB_ALIAS].in_atomic_block:
        stack.enter_context(transaction.atomic(using=DEFAULT_DB_ALIAS))


def _is_in_default(model: type[Model]) -> bool:
    return not is_replicated(model) and router.db_for_write(model) == DEFAULT_DB_ALIAS


def _may_have_inlines_elsewhere(model: type[Model]) -> bool:
    fields = model._meta.get_fields(include_hidden=True)
    return any(isinstance(each, ForeignObjectRel) and are_apart(model, each.related_model) for each in fields)
