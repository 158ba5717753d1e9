-- name: final_state
-- Returns a FinalState.
SELECT
    raftlog.flush(),
    sequences,
    counts,
    raftlog.schema_version(),
    current_setting('transaction_isolation'),
    current_setting('transaction_read_only')::boolean
FROM raftlog.transaction_effects();

-- name: refilled_relations
-- The tables and materialized views with unusual columns that the transaction may have created or filled.
SELECT DISTINCT relation::bigint
FROM pg_catalog.pg_locks
WHERE pid = pg_catalog.pg_backend_pid()
    AND mode IN ('ExclusiveLock', 'AccessExclusiveLock')
    AND EXISTS (SELECT FROM pg_catalog.pg_class c WHERE c.oid = relation AND {{ has_unusual_column }} OFFSET 0);
