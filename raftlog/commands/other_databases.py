"""Keeps a command from writing to any database but the replicated one (rule: commands run once).

A function runs again if its transaction is rolled back, for example in a failover. A write to another database would
then be made twice, or remain although the call has failed.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from django.db import NotSupportedError, connections

# Queries, and what Django sends to connect and for atomic(). Anything else counts as a write.
_READS: Final = re.compile(
    r"""(?> (?: [\s(] | --[^\n]*\n | /\*.*?\*/ )* )
    (?: SELECT | VALUES | SHOW | EXPLAIN | SET | PRAGMA | BEGIN | SAVEPOINT | RELEASE | ROLLBACK
      | WITH (?! .* \b(?: INSERT | UPDATE | DELETE | MERGE | REPLACE\s+INTO )\b )
    )\b""",
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)


@contextlib.contextmanager
def other_databases_read_only(alias: str) -> Iterator[None]:
    """Make this thread's writes to any alias but `alias` raise NotSupportedError.

    Their on_commit() waits for the commit on `alias`. Otherwise a hook would run at once if the default is another.
    """
    with contextlib.ExitStack() as stack:
        for name in connections:
            if name != alias:
                other: Any = connections[name]
                stack.enter_context(other.execute_wrapper(partial(_refuse_write, alias)))
                other.on_commit = connections[alias].on_commit
                stack.callback(delattr, other, "on_commit")
                # In a test, the caller shares the connection, and a refused write must not break its transaction.
                stack.callback(setattr, other, "needs_rollback", other.needs_rollback)
        yield


def is_read(sql: object) -> bool:
    return isinstance(sql, str) and _READS.match(sql) is not None


def _refuse_write(
    replicated: str, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]
) -> Any:
    if not is_read(sql):
        raise NotSupportedError(
            f"a command can only write to the replicated database {replicated!r}, because it may be run again, but "
            f"this one writes to {context['connection'].alias!r}. Route that model to {replicated!r}, or write in "
            "transaction.on_commit(), which is lost if the leader fails"
        )
    return execute(sql, params, many, context)
