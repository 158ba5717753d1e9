-- name: lock_timeout
-- How long a large statement waits for its tables, in milliseconds. Parameter: their names.
--
-- It gives up before PostgreSQL would look for a deadlock, and perhaps abort another transaction. If only a vacuum is
-- in the way, it waits for longer, because that deadlock check is also what interrupts autovacuum.
SELECT 500 + CASE
    WHEN bool_and(mode = 'ShareUpdateExclusiveLock')
    THEN (SELECT setting::int FROM pg_settings WHERE name = 'deadlock_timeout')
    ELSE 0
END
FROM pg_locks
WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND relation = ANY(%s::text[]::regclass[])
    AND pid IS DISTINCT FROM pg_backend_pid()
    AND mode NOT IN ('AccessShareLock', 'RowShareLock');
