"""Stores the marks of suspect calls, as rows of an ordinary replicated table (rule: suspect calls).

The worker calls these functions inside its transaction.
"""

from typing import Final

from django.db import connections

from raftlog.apply.introspection import has_table
from raftlog.apply.metadata.tables import SuspectCall
from raftlog.raft.server.commands.calls import Call, Mark

LIFETIME: Final = 24 * 3600 * 1_000_000  # microseconds of log time, for the mark of a call that is never sent again

_TABLE: Final = SuspectCall._meta.db_table


def read(alias: str) -> dict[str, Mark] | None:
    """Return the marks by the digests of their calls, or None before the first `migrate`."""
    if not has_table(connections[alias], _TABLE):
        return None
    with connections[alias].cursor() as cursor:
        cursor.execute(f"SELECT digest, node_id, term FROM {_TABLE}")
        return {digest: Mark(node_id, term) for digest, node_id, term in cursor.fetchall()}


def add(alias: str, call: Call, mark: Mark, log_time: int) -> None:
    """Mark a call as suspect, replacing a mark of an earlier term, and delete expired marks.

    A deposed leader's worker, which may commit late, does not replace the mark of a later term.
    """
    with connections[alias].cursor() as cursor:
        cursor.execute(
            f"DELETE FROM {_TABLE} WHERE (digest = %s AND term < %s) OR marked_at < %s",
            [call.digest, mark.term, log_time - LIFETIME],
        )
        cursor.execute(
            f"INSERT INTO {_TABLE} (digest, node_id, term, marked_at) VALUES (%s, %s, %s, %s) ON CONFLICT DO NOTHING",
            [call.digest, mark.node_id, mark.term, log_time],
        )


def remove(alias: str, call: Call, term: int) -> None:
    with connections[alias].cursor() as cursor:
        cursor.execute(f"DELETE FROM {_TABLE} WHERE digest = %s AND term <= %s", [call.digest, term])
