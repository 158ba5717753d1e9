"""Keeps a command from using any database but the replicated one (rule: apply results).

Every node runs a command, so it would write to a shared database once for each of them. Whatever it read there could
differ between the nodes, and so could an outage, after which the replicated databases would differ too.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import Any, NoReturn

from django.db import NotSupportedError, connections


@contextlib.contextmanager
def other_databases_refused(alias: str) -> Iterator[None]:
    """Make this thread's use of any alias but `alias` raise NotSupportedError, before a connection is attempted."""
    others: list[Any] = [connections[name] for name in connections if name != alias]
    for connection in others:
        connection.ensure_connection = partial(_refuse, connection.alias, alias)
    try:
        yield
    finally:
        for connection in others:
            del connection.ensure_connection


def _refuse(other: str, replicated: str) -> NoReturn:
    raise NotSupportedError(
        f"a command can only use the replicated database {replicated!r}, but this one uses {other!r}. Pass what it "
        f"needs as arguments, write there from ctx.on_leader(), and call atomic() and on_commit() with "
        f"using={replicated!r}"
    )
