-- name: functions_without_path
-- The signatures of the project's functions that have no search_path of their own.
SELECT format('%I.%I(%s)', n.nspname, p.proname, pg_get_function_identity_arguments(p.oid))
FROM pg_proc p
JOIN pg_namespace n ON n.oid = p.pronamespace
WHERE n.nspname !~ '^(pg_|information_schema$|raftlog$|raftlog_replaced_)'
    AND p.prokind = 'f'
    AND NOT EXISTS (SELECT 1 FROM unnest(p.proconfig) AS setting WHERE setting LIKE 'search\_path=%')
    AND NOT EXISTS (
        SELECT 1
        FROM pg_depend
        WHERE classid = 'pg_proc'::regclass
            AND objid = p.oid
            AND deptype = 'e'
    );

-- name: project_tables
SELECT c.oid
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname !~ '^(pg_|information_schema$|raftlog$|raftlog_replaced_)'
    AND c.relkind = 'r';
