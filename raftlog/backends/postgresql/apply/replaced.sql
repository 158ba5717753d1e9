-- name: schemas
SELECT oid FROM pg_namespace WHERE nspname ~ '^{{ prefix }}[0-9]+$'

-- name: schema_for
-- The schema into which a relation is moved. Each of the project's schemas has its own, so that names stay unique.
SELECT '{{ prefix }}' || relnamespace FROM pg_class WHERE oid = %s::regclass;

-- name: relations
-- The old tables and views, with their names in SQL and the keywords with which DROP removes them.
SELECT
    c.*,
    format('%s.%I', relnamespace::regnamespace, relname) AS name,
    CASE relkind
        WHEN 'v' THEN 'VIEW'
        WHEN 'm' THEN 'MATERIALIZED VIEW'
        WHEN 'f' THEN 'FOREIGN TABLE'
        ELSE 'TABLE'
    END AS keyword
FROM pg_class c
WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND relnamespace IN ({{ schemas }})

-- name: exclude_readers
-- This query and the following ones return statements to run.
-- LOCK does not accept every kind of relation, but naming the present owner takes the same lock and changes nothing.
-- Another role's relation can only be dropped. So are raftlog's own tables, which are found by their names in any schema.
SELECT CASE
    WHEN relname IN ({{ own_table_names }}) OR NOT pg_has_role(relowner, 'USAGE')
    THEN format('DROP %s IF EXISTS %s CASCADE', keyword, name)
    ELSE format('ALTER %s IF EXISTS %s OWNER TO %s', keyword, name, relowner::regrole)
END
FROM ({{ relations }}) AS old
UNION ALL
-- If an extension owns one of the schemas, the installation must fail while it can still be rolled back.
SELECT format('DROP SCHEMA %s CASCADE', objid::regnamespace)
FROM pg_depend
WHERE classid = 'pg_namespace'::regclass AND deptype = 'e' AND objid IN ({{ schemas }});

-- name: drop_foreign_keys
-- Dropping a table would drop all foreign keys that refer to it at once. Those of partitions go with the partitions.
SELECT format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS %I', name, conname)
FROM pg_constraint
JOIN ({{ relations }}) AS old ON old.oid = conrelid
WHERE contype = 'f' AND conparentid = 0 AND relkind = 'r' AND pg_has_role(relowner, 'USAGE');

-- name: drop_relations
-- Views go before their tables, children before their parents, and partitioned tables before those that they refer to.
SELECT format('DROP %s IF EXISTS %s CASCADE', keyword, name)
FROM ({{ relations }}) AS old
ORDER BY
    relkind NOT IN ('v', 'm'),
    oid NOT IN (SELECT inhrelid FROM pg_inherits),
    oid IN (SELECT inhparent FROM pg_inherits),
    relkind <> 'p',
    oid DESC;

-- name: drop_other_objects
-- Sequences, functions, types and so on, except for parts of other objects.
SELECT format('DROP %s IF EXISTS %s CASCADE', replace(object.type, ' object', ''), object.identity)
FROM pg_depend d, pg_identify_object(d.classid, d.objid, 0) AS object
WHERE d.refclassid = 'pg_namespace'::regclass
    AND d.refobjid IN ({{ schemas }})
    AND d.deptype = 'n'
    AND NOT EXISTS (
        SELECT FROM pg_depend part
        WHERE (part.classid, part.objid, part.objsubid) = (d.classid, d.objid, 0) AND part.deptype IN ('e', 'i')
    )
ORDER BY d.objid DESC;

-- name: drop_schemas
SELECT format('DROP SCHEMA IF EXISTS %s CASCADE', oid::regnamespace) FROM ({{ schemas }}) AS old;
