-- name: is_primary
SELECT coalesce(pg_sequence_last_value(to_regclass('raftlog.open_epoch')), 0) <> 0;

-- name: dumped_tables
-- As a list for LOCK.
SELECT string_agg(format('ONLY %I.%I', n.nspname, c.relname), ', ')
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p')
    AND c.relpersistence = 'p'
    AND n.nspname NOT IN ('raftlog', 'information_schema')
    AND n.nspname !~ '^(pg_|raftlog_replaced_)';

-- name: terminate_if_waiting_for_us
-- Ends the session with this application_name if it waits for the current session, by way of any others.
WITH RECURSIVE waits (waiter, blocker) AS (
    SELECT pid, unnest(pg_blocking_pids(pid)) FROM pg_stat_activity WHERE application_name = %s
    UNION
    SELECT waiter, unnest(pg_blocking_pids(blocker)) FROM waits
)
SELECT pg_terminate_backend(waiter) FROM waits WHERE blocker = pg_backend_pid();
