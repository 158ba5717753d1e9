"""Makes NOTIFY and pg_notify() part of a transaction's entry, so that every host sends them (rule: notifications).

PostgreSQL cannot prepare a transaction that has notified, and would tell only the primary's listeners. So each call is
rewritten to one of raftlog.pg_notify() (sql/rewriting.py), which adds it to the captured changes.
"""

from typing import Final

from raftlog.sql.files import load_sql

SEND: Final = (
    "SELECT pg_catalog.pg_notify(channel, payload) FROM unnest(%s::text[], %s::text[]) AS given (channel, payload)"
)

_SQL: Final = load_sql(__name__)
FUNCTION: Final = _SQL["pg_notify"]
