"""Explains a command's query of a missing table or column, which depends on the database that the query ran on.

Django's exceptions do not name that database. The functions may be called from any thread.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections

from raftlog.conf import load_settings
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
    replicated = load_settings().database
    alias = getattr(error, _ALIAS, None)
    if alias is None or is_second_alias(alias, replicated):
        return NotMigrated(
            f"the command {name!r} uses a table or column that is missing from the replicated database: {error}"
        )
    text = f"the command {name!r} uses a table or column that is missing from {alias!r}, which is not replicated"
    if alias == DEFAULT_DB_ALIAS:
        text += f" (`connection` is that of 'default', so use connections[{replicated!r}] for a replicated table)"
    explained = type(error)(f"{text}: {error}").with_traceback(error.__traceback__)
    explained.__cause__ = error
    return explained


def _mark_error(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]) -> Any:
    try:
        return execute(sql, params, many, context)
    except DatabaseError as error:
        setattr(error, _ALIAS, context["connection"].alias)
        raise
