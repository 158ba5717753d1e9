-- name: is_project_relation
-- The condition that pg_class c in pg_namespace n belongs to the project, and not to an extension such as PostGIS.
n.nspname NOT IN ('raftlog', 'information_schema')
AND n.nspname NOT LIKE 'pg\_%'
AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))

-- name: project_tables
SELECT n.nspname, c.relname
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE {{ is_project_relation }}
    AND c.relkind = 'r'
    AND c.relpersistence <> 't'
    AND c.relname NOT IN ({{ own_table_names }})
ORDER BY 1, 2;

-- name: tables_and_views
-- The keyword and the name with which DROP removes each of them.
SELECT
    CASE c.relkind WHEN 'v' THEN 'VIEW' WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE 'TABLE' END,
    format('%I.%I', n.nspname, c.relname)
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE {{ is_project_relation }} AND c.relkind IN ('r', 'p', 'v', 'm');

-- name: unlogged_relations
SELECT c.oid::regclass::text
FROM pg_class c
WHERE {{ is_unlogged }};

-- name: own_schemas
-- The schemas that have raftlog's tables.
SELECT n.nspname
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relname = 'raftlog_appliedindex' AND c.relkind = 'r';

-- name: btree_indexes
SELECT i.indexrelid::regclass::text
FROM pg_index i
JOIN pg_class c ON c.oid = i.indexrelid
JOIN pg_am a ON a.oid = c.relam
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE a.amname = 'btree'
    AND i.indisvalid
    AND c.relpersistence = 'p'
    AND n.nspname NOT LIKE 'pg\_%%';

-- name: role_without_privilege
-- This session's role, if it may not switch triggers off.
SELECT quote_ident(user)
WHERE NOT has_parameter_privilege('session_replication_role', 'SET');
