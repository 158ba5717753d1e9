"""Sends an application's statement in one message with raftlog's own, which saves round trips to the primary.

Only a cursor with client-side binding can do that, because the others allow only one statement in a message.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from psycopg.pq.abc import PGresult


def send_between(
    cursor: Any, send: Callable[[str, Any], object], before: str, sql: str, parameters: Any, after: Sequence[str]
) -> list[PGresult]:
    """Leave the cursor as if only `sql` had run, and return the results of the single statements in `after`.

    An error with a position quotes raftlog's statements too, so the caller should then send `sql` on its own.
    """
    statement = sql if parameters is None else cursor.mogrify(sql, parameters)
    send(f"{before}; {statement}\n; {'; '.join(after)}", None)  # the statement may end with a comment
    results: list[PGresult] = cursor._results[-len(after) :]
    cursor._results = [cursor._results[-len(after) - 1]]
    cursor._select_current_result(0)
    cursor._query.query = statement.encode(cursor.connection.pgconn._encoding)  # what Django logs
    return results
