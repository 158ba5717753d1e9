"""Replicates a write to a virtual table as a statement, which every host runs (rule: virtual tables).

The Writer calls this with the connection's lock held.
"""

import sqlite3
from collections.abc import Mapping
from typing import Any, Final

from raftlog.apply.transactions.write_set import VirtualWrite
from raftlog.backends.sqlite3.schema.virtual_tables import VirtualTables, find_nondeterministic
from raftlog.backends.sqlite3.sql.statement_pragmas import read_pragmas
from raftlog.backends.sqlite3.sql.statements import WriteInfo
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.tokens import sqlite_tokens

_STORED_TYPES: Final = (type(None), int, float, str, bytes)


def virtual_write(
    cursor: sqlite3.Cursor, virtual_tables: VirtualTables, info: WriteInfo, parameters: Any
) -> VirtualWrite:
    """Return the statement as a step, with its parameters converted as SQLite stores them. Raises NotReplicable.

    The statement counts as a read of its table, because otherwise another entry could change which rows it matches, or
    take its rowid. `cursor` must be one of raftlog's own.
    """
    table = virtual_tables.named(info.target)
    stored = as_stored(cursor, parameters)
    values = stored.values() if isinstance(stored, dict) else stored
    if function := find_nondeterministic(sqlite_tokens(info.sql), virtual_tables.views, values):
        raise NotReplicable(
            f"{function} in a statement on {table} would differ between hosts; pass its value as a parameter"
        )
    info.trigger_reads.add(table)
    return VirtualWrite(table, info.sql, [stored], read_pragmas(cursor))


def as_stored(cursor: sqlite3.Cursor, parameters: Any) -> list[Any] | dict[str, Any]:
    """Return a statement's parameters as SQLite receives them from the adapters."""
    is_named = isinstance(parameters, Mapping)
    values = [
        value if type(value) in _STORED_TYPES else cursor.execute("SELECT ?", (value,)).fetchone()[0]
        for value in (parameters.values() if is_named else parameters)
    ]
    return dict(zip(parameters, values, strict=True)) if is_named else values
