-- name: pg_notify
-- Outside raftlog's transactions it is PostgreSQL's own function. In autocommit mode, the error makes raftlog run the
-- statement again in a transaction.
CREATE OR REPLACE FUNCTION raftlog.pg_notify(text, text)
RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    top text := coalesce(current_setting('raftlog.capture', true), '');
BEGIN
    IF top = '' AND current_setting('transaction_read_only') = 'on' THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'cannot execute this pg_notify() in a read-only transaction';
    -- For an invalid channel or payload, PostgreSQL's function raises its own error.
    ELSIF top = '' OR coalesce(octet_length($1), 0) NOT BETWEEN 1 AND 63 OR octet_length($2) >= 8000 THEN
        PERFORM pg_catalog.pg_notify($1, $2);
    ELSE
        PERFORM raftlog.add('S 0', $1, coalesce($2, ''));
    END IF;
END $$;
