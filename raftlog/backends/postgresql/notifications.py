"""Makes NOTIFY and pg_notify() part of a transaction's entry, so that every host sends them (rule: notifications).

PostgreSQL shows a notification to nobody before the commit, and the local transaction never commits. So each call is
rewritten to one of raftlog.pg_notify() (rewriting.py), which adds it to the captured changes.

These functions run in the connection's thread.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any, Final

import psycopg

from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.table_schema import quoted

SEND: Final = (
    "SELECT pg_catalog.pg_notify(channel, payload) FROM unnest(%s::text[], %s::text[]) AS given (channel, payload)"
)

# Outside raftlog's transactions, and in a statement that every host runs, it is PostgreSQL's own function. In
# autocommit mode, the error makes raftlog run the statement again in a transaction.
FUNCTION: Final = """
CREATE OR REPLACE FUNCTION raftlog.pg_notify(text, text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    held text := coalesce(current_setting('raftlog.rows', true), '');
BEGIN
    IF held = '' AND current_setting('transaction_read_only') = 'on' THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'cannot execute this pg_notify() in a read-only transaction';
    ELSIF held IN ('', '-') OR coalesce(octet_length($1), 0) NOT BETWEEN 1 AND 63 OR octet_length($2) >= 8000 THEN
        PERFORM pg_catalog.pg_notify($1, $2);
    ELSE
        PERFORM raftlog.add('S', 0, $1, $2);
    END IF;
END $$"""


def send_listening(
    cursor: psycopg.Cursor[Any], settings: Iterable[tuple[str, Any]], send: Callable[[], ApplyResult]
) -> ApplyResult:
    """Propose an entry. Its transaction's LISTEN takes effect first, so that it receives its own notifications."""
    listens = [each for each in settings if re.match(r"(?i)\s*(un)?listen\b", each[0])]
    if not listens:
        return send()
    channels, apply_result = cursor.execute("SELECT pg_listening_channels()").fetchall(), None
    for sql, parameters in listens:
        psycopg.ClientCursor(cursor.connection).execute(sql, parameters)
    try:
        apply_result = send()
        return apply_result
    finally:
        if (apply_result is None or apply_result.kind is not ApplyStatus.APPLIED) and not cursor.connection.closed:
            cursor.execute("; ".join(["UNLISTEN *", *(f"LISTEN {quoted(name)}" for (name,) in channels)]).encode())
