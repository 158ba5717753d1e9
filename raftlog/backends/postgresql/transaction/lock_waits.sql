-- name: is_waiting
-- This is cheap, whereas reading pg_locks briefly stops the server's lock manager.
SELECT FROM pg_stat_get_activity(%(pid)s) WHERE wait_event_type = 'Lock';

-- name: lock_wait
-- Returns the fields of LockWait, or no row if `pid` waits for no lock.
WITH RECURSIVE blockers (pid) AS (
    SELECT unnest(pg_blocking_pids(%(pid)s))
    UNION
    SELECT unnest(pg_blocking_pids(pid)) FROM blockers
)
SELECT
    extract(epoch FROM current_setting('deadlock_timeout')::interval)::float,
    %(pid)s IN (SELECT pid FROM blockers),
    b.pid,
    coalesce(a.application_name, ''),
    coalesce(extract(epoch FROM clock_timestamp() - a.xact_start), 0)::float
FROM pg_locks l, blockers b
LEFT JOIN pg_stat_activity a ON a.pid = b.pid
WHERE l.pid = %(pid)s AND NOT l.granted AND b.pid <> %(pid)s
-- Prefer the session that holds up the others to one that is only ahead in the lock's queue.
ORDER BY cardinality(pg_blocking_pids(b.pid)), a.xact_start, b.pid
LIMIT 1;
