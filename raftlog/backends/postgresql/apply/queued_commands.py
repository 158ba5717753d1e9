"""The commands that wait for the primary to run them, on PostgreSQL (rule: queued commands).

A command's entry adds a row, and the entry with its result removes it. The table is replicated state, so a new primary
finds what the old one has left.
"""

from __future__ import annotations

from typing import Any, Final

from raftlog.apply.transactions.table_schema import quoted
from raftlog.raft.consensus.entries import KEY

FETCH_SIZE: Final = 64  # the most commands that one query returns


def add(cursor: Any, index: int, term: int, log_time: int, payload: bytes) -> None:
    """Queue a command, unless an earlier entry of the same proposal has."""
    values = payload[KEY], index, term, log_time, payload
    cursor.execute("INSERT INTO raftlog_commands VALUES (%s, %s, %s, %s, %s) ON CONFLICT DO NOTHING", values)


def select_oldest(project_schema: str) -> str:
    """Return the query for the next commands to run, as the fields of a batch.Entry."""
    table = f"{quoted(project_schema)}.raftlog_commands"
    return f"SELECT entry_index, term, log_time, payload FROM {table} ORDER BY entry_index LIMIT {FETCH_SIZE}"
