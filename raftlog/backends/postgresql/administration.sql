-- name: is_project_relation
-- The condition that pg_class c in pg_namespace n belongs to the project, and not to an extension such as PostGIS.
n.nspname NOT IN ('raftlog', 'information_schema')
AND n.nspname !~ '^(pg_|raftlog_replaced_)'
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

-- name: objects_from_entries
-- The type and the name of each function, type, sequence, schema and so on that the log may create again.
-- What is older than raftlog's schema, by its OID, was prepared by hand, and the log may depend on it. An extension
-- may have been added by hand at any time, so it stays, and so does its schema.
SELECT object.type, object.identity
FROM pg_depend d
JOIN pg_namespace n ON (d.refclassid, d.refobjid, d.deptype) = ('pg_namespace'::regclass, n.oid, 'n'),
    pg_identify_object(d.classid, d.objid, 0) AS object
WHERE n.nspname !~ '^(pg_|information_schema$|raftlog$)'
    AND d.objid > coalesce(to_regnamespace('raftlog')::oid, 0)
    AND d.classid <> 'pg_extension'::regclass
    AND NOT EXISTS (
        SELECT FROM pg_depend part
        WHERE (part.classid, part.objid, part.objsubid) = (d.classid, d.objid, 0) AND part.deptype IN ('e', 'i')
    )
UNION ALL
{{ objects_without_schema }}
    AND found.id > to_regnamespace('raftlog')::oid
    AND found.catalog <> 'pg_event_trigger'::regclass
UNION ALL
SELECT 'schema', quote_ident(n.nspname)
FROM pg_namespace n
WHERE n.oid > to_regnamespace('raftlog')::oid
    AND n.nspname !~ '^(pg_|information_schema$|public$)'
    AND NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = n.oid AND relname = 'raftlog_appliedindex')
    AND NOT EXISTS (SELECT FROM pg_extension WHERE extnamespace = n.oid)
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_namespace'::regclass, n.oid, 'e'));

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
    AND n.nspname !~ '^(pg_|raftlog_replaced_)';

-- name: role_without_privilege
-- This session's role, if it may not switch triggers off.
SELECT quote_ident(user)
WHERE NOT has_parameter_privilege('session_replication_role', 'SET');
