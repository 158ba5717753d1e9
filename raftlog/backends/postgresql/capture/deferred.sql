-- name: rows_written
-- A count for each table that the transaction has written to. Unlike capture, this includes temporary tables.
SELECT
    relation,
    pg_catalog.pg_stat_get_xact_tuples_inserted(relation)
        + pg_catalog.pg_stat_get_xact_tuples_updated(relation)
        + pg_catalog.pg_stat_get_xact_tuples_deleted(relation)
FROM pg_catalog.pg_locks
WHERE pid = pg_catalog.pg_backend_pid() AND locktype = 'relation' AND mode = 'RowExclusiveLock'
ORDER BY relation;
