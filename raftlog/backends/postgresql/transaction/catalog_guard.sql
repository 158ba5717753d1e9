-- name: check
-- Fails unless the count of catalog writes is as expected. A template for str.format(), with the SQL for that number.
-- It fails by reading an unknown setting, because a DO block is slow to compile, and a primary with an earlier release
-- would lack a new function. A transaction without an ID has written nothing.
SELECT pg_catalog.current_setting('{{ unknown_setting }}')
WHERE CASE WHEN pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL
    THEN ({{ count_writes }}) IS DISTINCT FROM {expected}
END;

-- name: remember_count
-- For a transaction that begins and ends in one message.
SELECT pg_catalog.set_config('raftlog.catalog_writes', ({{ count_writes }})::text, true);

-- name: remembered_count
pg_catalog.current_setting('raftlog.catalog_writes')::bigint

-- name: check_without_count
-- Like the first check, for a transaction that began in a schema without functions, and seems only to have read.
-- A template for str.format(), with the version of that schema. It has no subquery, which would take time to plan.
SELECT pg_catalog.current_setting('{{ unknown_setting }}')
WHERE CASE WHEN pg_catalog.pg_current_xact_id_if_assigned() IS NOT NULL
    THEN raftlog.schema_version() IS DISTINCT FROM {version} AND raftlog.catalog_counts()::text <> '(0,0,0)'
END;

-- name: may_have_functions
-- A transaction's snapshot hides a new function from this query, although the transaction can call it.
SELECT EXISTS ({{ any_function }})
    OR raftlog.schema_version() IS NULL AND pg_catalog.current_setting('transaction_isolation') !~ '^read ';
