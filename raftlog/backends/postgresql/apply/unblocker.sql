-- name: is_reader
-- Whether the transaction of pg_stat_activity a has only read, as that of pg_dump has. One of raftlog's does not count,
-- because it may be waiting for this very entry. Those read raftlog_appliedindex, but unlike pg_dump never
-- raftlog_fragments.
SELECT a.backend_xid IS NULL
    AND bool_and(granted AND mode = 'AccessShareLock')
    AND (bool_or(relname = 'raftlog_fragments') OR NOT bool_or(relname = 'raftlog_appliedindex')) AS is_reader
FROM pg_locks l
JOIN pg_class c ON c.oid = l.relation
WHERE l.pid = a.pid

-- name: terminate_blockers
-- Terminates the sessions that have blocked `pid` for too long. Returns each blocker, and whether it was signalled.
-- Readers get as long as they would on a standby of PostgreSQL's own replication, where -1 means no limit.
SELECT
    a.pid,
    coalesce(a.application_name, ''),
    a.state,
    CASE
        WHEN is_reader AND %(exempts_readers)s
        THEN CASE
            WHEN delay >= 0 AND (%(waited)s::jsonb ->> a.pid::text)::float >= delay
            THEN pg_terminate_backend(a.pid)
        END
        WHEN a.pid = ANY(%(overdue)s) THEN pg_terminate_backend(a.pid)
    END
FROM pg_stat_activity a,
    LATERAL ({{ is_reader }}) AS reader,
    (
        SELECT setting::float / 1000 AS delay
        FROM pg_settings
        WHERE name = 'max_standby_streaming_delay'
    ) AS standby
WHERE a.pid = ANY(pg_blocking_pids(%(pid)s))
    -- This role may not see the type of another role's process.
    AND coalesce(a.backend_type, 'client backend') = 'client backend';

-- name: cancel_if_deadlocked_with_reader
-- Cancels the statement of `pid` if it waits for a session that has written nothing and that waits for `pid`.
SELECT pg_cancel_backend(%(pid)s)
WHERE EXISTS (
    SELECT FROM pg_stat_activity a
    WHERE a.pid = ANY(pg_blocking_pids(%(pid)s))
        AND %(pid)s = ANY(pg_blocking_pids(a.pid))
        AND a.backend_xid IS NULL
);
