"""Makes NOTIFY and pg_notify() part of a transaction's entry, so that every host sends them (rule: notifications).

PostgreSQL cannot prepare a transaction that has notified, and would tell only the primary's listeners. So each call is
rewritten to one of raftlog.pg_notify() (sql/rewriting.py), which adds it to the captured changes.
"""

from __future__ import annotations

from typing import Final

SEND: Final = (
    "SELECT pg_catalog.pg_notify(channel, payload) FROM unnest(%s::text[], %s::text[]) AS given (channel, payload)"
)

# Outside raftlog's transactions it is PostgreSQL's own function. In autocommit mode, the error makes raftlog run the
# statement again in a transaction.
FUNCTION: Final = """
CREATE OR REPLACE FUNCTION raftlog.pg_notify(text, text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    top text := coalesce(current_setting('raftlog.capture', true), '');
BEGIN
    IF top = '' AND current_setting('transaction_read_only') = 'on' THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'cannot execute this pg_notify() in a read-only transaction';
    ELSIF top = '' OR coalesce(octet_length($1), 0) NOT BETWEEN 1 AND 63 OR octet_length($2) >= 8000 THEN
        PERFORM pg_catalog.pg_notify($1, $2);
    ELSE
        PERFORM raftlog.add('S', 0, $1, $2);
    END IF;
END $$"""
