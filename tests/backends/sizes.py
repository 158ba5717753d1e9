"""Lowers the thresholds for large statements, tables and transactions, so that a few rows take those paths."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest import mock

from raftlog.apply.transactions import altered, fragments, spool, step_builder
from raftlog.backends.sqlite3.apply import entry
from raftlog.backends.sqlite3.tables import references
from raftlog.sql import large_statements

LOW = (
    (large_statements, "LARGE_ROWS", 1),
    (altered, "SMALL", 0),
    (step_builder, "PART_BYTES", 300),
    (fragments, "FRAGMENT_BYTES", 400),
    (spool, "IN_MEMORY", 200),
    (entry, "KEYS_PER_QUERY", 2),
    (references, "MAX_UNCHECKED", 1),
)


@contextmanager
def low_thresholds(**others: int) -> Iterator[None]:
    with ExitStack() as stack:
        for module, name, value in LOW:
            stack.enter_context(mock.patch.object(module, name, others.get(name, value)))
        yield
