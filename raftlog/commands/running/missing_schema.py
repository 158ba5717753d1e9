"""Explains a command's query of a missing table or column, which depends on the database that the query ran on.

Django's exceptions do not name that database. The functions may be called from any thread.
"""

import contextlib
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections
from django.db.models import Model

from raftlog.client.routing import is_replicated
from raftlog.conf import current_settings
from raftlog.conf.aliases import is_second_alias
from raftlog.django_internals.handlers import wrapping_queries
from raftlog.exceptions.commands import NotMigrated

_ALIAS: Final = "_raftlog_alias"  # the attribute of an exception that names the database


@contextlib.contextmanager
def marking_errors_of_other_databases(alias: str) -> Iterator[None]:
    """Record the database on each error of this thread's queries to any alias but `alias`."""
    with contextlib.ExitStack() as stack:
        for name in connections:
            if name != alias:
                stack.enter_context(wrapping_queries(connections[name], _mark_error))
        yield


def explain(name: str, error: DatabaseError) -> Exception:
    """Return the exception to report for the command `name`, whose query has failed for lack of a table or column."""
    replicated = current_settings().database
    alias = getattr(error, _ALIAS, None)
    if alias is not None and not is_second_alias(alias, replicated):
        text = f"the command {name!r} uses a table or column that is missing from {alias!r}, which is not replicated"
        if alias == DEFAULT_DB_ALIAS:
            text += f" (`connection` is that of 'default', so use connections[{replicated!r}] for a replicated table)"
    elif model := _local_model_in(error):
        text = (
            f"the command {name!r} queries {model._meta.label} on {replicated!r}, but that model is not replicated. "
            "A join or subquery cannot cross databases, so fetch the keys first, with list()"
        )
    else:
        return NotMigrated(
            f"the command {name!r} uses a table or column that is missing from the replicated database: {error}"
        )
    explained = type(error)(f"{text}: {error}").with_traceback(error.__traceback__)
    explained.__cause__ = error
    return explained


def _local_model_in(error: DatabaseError) -> type[Model] | None:
    """Return the model whose table the error names, if `migrate` would never create that in the replicated database."""
    words = re.findall(r"[\w$-]+", str(error).partition("\n")[0])  # PostgreSQL quotes the query in later lines
    named = (model for model in apps.get_models(include_auto_created=True) if model._meta.db_table in words)
    return next((model for model in named if not is_replicated(model, for_write=True)), None)


def _mark_error(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]) -> Any:
    try:
        return execute(sql, params, many, context)
    except DatabaseError as error:
        setattr(error, _ALIAS, context["connection"].alias)
        raise
