-- name: unpopulated_views
-- The name of each such view of the project, in SQL. A view follows the ones that it reads.
SELECT format('%I.%I', nspname, relname)
FROM pg_class c
JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind = 'm'
    AND NOT relispopulated
    AND nspname !~ '^raftlog_replaced_'
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
ORDER BY c.oid;

-- name: written_tables
-- The name of each of these tables that has ever had a row, in SQL.
SELECT oid::regclass::text FROM unnest(%s::oid[]) AS tables (oid) WHERE pg_relation_size(oid) > 0;

-- name: may_mark
SELECT has_table_privilege('pg_catalog.pg_class', 'UPDATE');

-- name: mark_populated
-- pg_upgrade does the same.
UPDATE pg_catalog.pg_class SET relispopulated = true WHERE oid = %s::regclass;
