-- name: extension_tables
-- The extension, schema and name of each table of an extension, and whether it is replicated.
SELECT e.extname, n.nspname, c.relname, c.relpersistence = 'p' AND NOT {{ is_read_only_extension }}
FROM pg_depend d
JOIN pg_extension e ON e.oid = d.refobjid
JOIN pg_class c ON c.oid = d.objid
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE d.classid = 'pg_class'::regclass
    AND d.deptype = 'e'
    AND c.relkind = 'r'
ORDER BY 2, 3;

-- name: create_extensions
-- Returns the statements that create the extensions. Each follows those that it requires.
SELECT concat(
    CASE WHEN nspname !~ '^pg_' THEN format('CREATE SCHEMA IF NOT EXISTS %I; ', nspname) END,
    format('CREATE EXTENSION IF NOT EXISTS %I SCHEMA %I;', extname, nspname)
)
FROM pg_extension e
JOIN pg_namespace n ON n.oid = extnamespace
ORDER BY e.oid;

-- name: create_triggers
-- Returns the statements that give the tables of extensions those of raftlog's triggers that they have here.
SELECT format(
    '%s; ALTER TABLE %s ENABLE ALWAYS TRIGGER %I;',
    regexp_replace(pg_get_triggerdef(t.oid), '^CREATE', 'CREATE OR REPLACE'), tgrelid::regclass, tgname
)
FROM pg_trigger t
JOIN pg_depend d ON (classid, objid, deptype) = ('pg_class'::regclass, tgrelid, 'e')
WHERE tgname IN ({{ own_trigger_names }})
ORDER BY 1;
