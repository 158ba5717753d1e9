"""The part's rules for connections, commands and locks (parts.py)."""

import weakref
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections

from raftlog.contrib.beside_default.django_internals.default_transactions import redirecting_default_transactions
from raftlog.contrib.beside_default.transactions import writes
from raftlog.contrib.beside_default.transactions.default_blocks import open_default_blocks
from raftlog.django_internals.handlers import wrapping_queries

defer_past_request = writes.defer_past_action


def guard_statements(connection: Any) -> None:
    connection.execute_wrappers.append(writes.guard_writes)


def guard_transaction(connection: Any) -> None:
    transaction, proxy = connection.local_transaction, weakref.proxy(connection)
    transaction.before_send = partial(writes.refuse_unseen_write, proxy)
    transaction.before_unseen_write = partial(writes.guard_unseen_write, proxy)


@contextmanager
def in_command(alias: str) -> Iterator[None]:
    """Redirect the transactions of `default` to the replicated database, because they would protect nothing there."""
    default = connections[DEFAULT_DB_ALIAS]
    with redirecting_default_transactions(alias), ExitStack() as stack:
        if alias != DEFAULT_DB_ALIAS and default.vendor == "postgresql":
            stack.enter_context(wrapping_queries(default, partial(open_default_blocks, alias)))
        yield
