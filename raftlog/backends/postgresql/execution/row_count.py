"""Counts the rows that a statement would change, before it captures them (rule: large statements).

The planner's estimate would be cheaper. But a large statement locks its tables, which a wrong estimate must not cause.
"""

import re
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.sessions.aborting import abort_on_error
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.sql import large_statements
from raftlog.sql.tokens import Words, postgresql_tokens

# In the planner's units, about a scan of 100,000 rows. A dearer count must be likely to find a large statement.
MAX_CHEAP_COST: Final = 4_000
_ESTIMATE: Final = re.compile(r"\.\.([\d.]+) rows=(\d+) width")


def planned(plan: list[Any]) -> tuple[float, int]:
    """Return the highest cost and the highest number of rows in the result of an EXPLAIN."""
    nodes = [node for (line,) in plan for node in _ESTIMATE.findall(line)]
    return max((float(cost) for cost, _ in nodes), default=0), max((int(rows) for _, rows in nodes), default=0)


def is_large(session: Session, sql: str) -> bool:
    """Return whether the statement is known to change more than LARGE_ROWS rows. It changes nothing itself."""
    if (query := query_of_rows(sql)) is None:
        return False
    limit, is_over_limit = large_statements.LARGE_ROWS, False
    session.run("SAVEPOINT raftlog_count")
    try:
        cost, rows = planned(session.run(f"EXPLAIN {query}")[0])
        if rows > limit or cost <= MAX_CHEAP_COST:
            is_over_limit = session.fetch_value(f"SELECT EXISTS (SELECT FROM ({query}\n) AS changed OFFSET {limit})")
    except psycopg.OperationalError:  # such as a timeout, which counts as the statement's
        with abort_on_error(session, "raftlog_count"):
            raise
    except psycopg.Error:  # the statement will meet its own error, if it has one
        pass
    session.run("ROLLBACK TO raftlog_count; RELEASE raftlog_count")
    return is_over_limit


def query_of_rows(sql: str) -> str | None:
    """Return a query with one row for each that the statement would change, or None if it joins other tables."""
    words = Words(postgresql_tokens(sql))
    top = {words[position]: words.tokens[position] for position in reversed(list(words.at_top()))}
    end = top[";"].start if ";" in top else len(sql)
    if words[0] == "INSERT":
        return sql[top["SELECT"].start : end]
    if "USING" in top or (words[0] == "UPDATE" and "FROM" in top):
        return None
    if words[0] == "DELETE":
        return f"SELECT {sql[top['FROM'].start : end]}"
    condition = sql[top["WHERE"].start : end] if "WHERE" in top else ""
    return f"SELECT FROM {sql[top['UPDATE'].stop : top['SET'].start]} {condition}"
