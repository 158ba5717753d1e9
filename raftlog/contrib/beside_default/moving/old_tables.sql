-- name: sqlite_tables
SELECT name, sql FROM sqlite_master WHERE type = 'table';

-- name: sqlite_stored_columns
-- Generated columns are left out.
SELECT name FROM pragma_table_info(%s);

-- name: sqlite_named_parts
-- The indexes of a table's own constraints have no SQL, and follow its name.
SELECT type, name FROM sqlite_master WHERE type IN ('index', 'trigger') AND tbl_name = %s AND sql IS NOT NULL;

-- name: postgresql_named_parts
-- Renaming an index also renames its constraint.
SELECT 'INDEX', indexrelid::regclass::text FROM pg_index WHERE indrelid = %s::regclass
UNION ALL
SELECT 'SEQUENCE', c.oid::regclass::text
FROM pg_depend d
JOIN pg_class c ON d.classid = 'pg_class'::regclass AND c.oid = d.objid AND c.relkind = 'S'
WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = %s::regclass
UNION ALL
SELECT 'STATISTICS', format('%%s.%%I', stxnamespace::regnamespace, stxname)
FROM pg_statistic_ext
WHERE stxrelid = %s::regclass;
