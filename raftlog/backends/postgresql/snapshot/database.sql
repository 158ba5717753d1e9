-- name: relations_to_analyze
-- The project's new tables and materialized views, as a list for ANALYZE.
SELECT string_agg(oid::regclass::text, ', ')
FROM pg_class
WHERE relkind IN ('r', 'p', 'm')
    AND relnamespace::regnamespace::text !~ '^(pg_|information_schema$|{{ old_schema_prefix }})';

-- name: relation_sizes
-- Each table and materialized view with its size, beginning with the smallest, and whether it is raftlog's own.
SELECT
    oid::regclass::text,
    pg_total_relation_size(oid),
    relnamespace::regnamespace::text = 'raftlog' OR relname IN ({{ own_table_names }})
FROM pg_class
WHERE relkind IN ('r', 'm')
    AND relnamespace::regnamespace::text !~ '^(pg_|information_schema$|{{ old_schema_prefix }})'
ORDER BY 2;

-- name: counted_tables
-- The tables whose rows a snapshot's header counts.
SELECT n.nspname, c.relname
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind = 'r'
    AND c.relpersistence = 'p'
    AND n.nspname NOT IN ('raftlog', 'information_schema')
    AND n.nspname !~ '^(pg_|{{ old_schema_prefix }})'
    AND c.relname NOT IN ('raftlog_change', 'raftlog_changefeed')
ORDER BY 1, 2;

-- name: relations_with_unusual_columns
SELECT oid::bigint
FROM pg_class c
WHERE {{ has_unusual_column }}
    AND relnamespace::regnamespace::text !~ '^{{ old_schema_prefix }}'
ORDER BY oid;

-- name: project_schemas
SELECT nspname
FROM pg_namespace
WHERE nspname NOT IN ('raftlog', 'information_schema')
    AND nspname !~ '^(pg_|{{ old_schema_prefix }})'
ORDER BY 1

-- name: extensions
-- Each extension follows those that it requires.
SELECT e.extname, n.nspname, e.extrelocatable
FROM pg_extension e
JOIN pg_namespace n ON n.oid = e.extnamespace
WHERE n.nspname NOT LIKE 'pg\_%'
ORDER BY e.oid;

-- name: project_objects
-- Everything in the project's schemas, except extensions and parts of other objects.
SELECT object.type, object.identity
FROM pg_depend d, pg_identify_object(d.classid, d.objid, 0) AS object
WHERE d.refclassid = 'pg_namespace'::regclass
    AND d.deptype = 'n'
    AND object.schema IN ({{ project_schemas }})
    AND d.classid <> 'pg_extension'::regclass
    AND NOT EXISTS (
        SELECT 1
        FROM pg_depend part
        WHERE (part.classid, part.objid, part.objsubid) = (d.classid, d.objid, 0)
            AND part.deptype IN ('e', 'i')
    );

-- name: objects_without_schema
-- The project's objects that a dump creates outside all schemas, as DROP names them. Their OIDs begin at 16384.
-- administration.sql appends conditions to this query.
SELECT replace(object.type, '-', ' '), object.identity
FROM (
    SELECT tableoid, oid FROM pg_event_trigger
    UNION ALL SELECT tableoid, oid FROM pg_cast
    UNION ALL SELECT tableoid, oid FROM pg_foreign_server
    UNION ALL SELECT tableoid, oid FROM pg_foreign_data_wrapper
) AS found (catalog, id), pg_identify_object(catalog, id, 0) AS object
WHERE id >= 16384
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (catalog, id) AND deptype IN ('e', 'i'));

-- name: discard_repack_run
-- A dump has the trigger and the tables of a pg_repack that was running meanwhile, which nothing would remove here.
-- Recreating the extension is pg_repack's own way to clean up.
DO $$
DECLARE
    home CONSTANT text := (SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'pg_repack');
BEGIN
    IF home IS NOT NULL AND EXISTS (SELECT FROM pg_trigger WHERE tgname = 'repack_trigger') THEN
        DROP EXTENSION pg_repack CASCADE;
        EXECUTE 'CREATE EXTENSION pg_repack SCHEMA ' || home;
    END IF;
END $$;

-- name: create_placeholders
-- The objects in the `raftlog` schema that a dump refers to. The backend replaces them when it first applies an entry.
DO $$
DECLARE
    name text;
BEGIN
    IF to_regnamespace('raftlog') IS NULL THEN
        CREATE SCHEMA raftlog;
    END IF;
    IF to_regproc('raftlog.capture_row') IS NULL THEN
        CREATE FUNCTION raftlog.capture_row(kind text, relation oid, before anyelement, after anyelement, path name[])
        RETURNS boolean LANGUAGE sql AS 'SELECT true';
    END IF;
    CREATE TABLE IF NOT EXISTS raftlog.no_rows ();
    IF to_regprocedure('raftlog.pg_notify(text, text)') IS NULL THEN
        CREATE FUNCTION raftlog.pg_notify(text, text) RETURNS void LANGUAGE sql
        AS 'SELECT pg_catalog.pg_notify($1, $2)';
    END IF;
    FOREACH name IN ARRAY ARRAY['raftlog.no_op()', 'raftlog.capture_truncate()'] LOOP
        IF to_regprocedure(name) IS NULL THEN
            EXECUTE format('CREATE FUNCTION %s RETURNS trigger LANGUAGE plpgsql AS %L', name,
                           'BEGIN RAISE ''this database was restored by raftlog: start its node first''; END');
        END IF;
    END LOOP;
END $$;
