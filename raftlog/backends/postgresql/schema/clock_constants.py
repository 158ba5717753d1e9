"""Finds definitions into which a statement has put the current time (rule: same definitions).

PostgreSQL replaces a literal such as 'now' or 'today' with a constant when the statement runs, and code can format the
time into its SQL. Each host repeats the statement at another time, and would get another definition.

Runs in the connection's thread, inside its transaction.
"""

import re
from collections.abc import Mapping
from typing import Final

from raftlog.backends.postgresql.sessions.session import Session

_NAMES_A_MOMENT: Final = re.compile(r"(['$])[^'$]*\b(now|today|tomorrow|yesterday)\b[^'$(]*\1", re.IGNORECASE)
# Whatever the time zone, a constant with the transaction's time has its seconds, and 'today' is one of these dates.
_MOMENTS: Final = """
SELECT pg_catalog.rtrim(pg_catalog.to_char(pg_catalog.now(), ':SS.US'), '0'), ARRAY(
    SELECT pg_catalog.to_char(current_date + days, 'YYYY-MM-DD') FROM pg_catalog.generate_series(-2, 2) AS days
)"""
_MIN_LENGTH: Final = len(":59.123")  # with fewer digits, an unrelated constant could match


def find(session: Session, sql: str, definitions: Mapping[str, str | None], given: set[str]) -> str:
    """Return the name of one of the `definitions` that has such a constant, or "" if none has.

    A constant that the text of `sql` gives is the same on every host. Such constants are added to `given`, which also
    has the ones of the transaction's earlier statements.
    """
    seconds, dates = session.fetch_row(_MOMENTS)
    given.update(moment for moment in (seconds, *dates) if moment in sql)
    suspects = {seconds} if len(seconds) >= _MIN_LENGTH else set()
    if _NAMES_A_MOMENT.search(sql):
        suspects.update(dates)
    suspects -= given
    return next((name for name, text in definitions.items() if text and any(each in text for each in suspects)), "")
