-- name: unfinished_indexes
SELECT oid::regclass::text
FROM pg_class
WHERE relkind = 'i' AND starts_with(relname, '{{ unfinished_prefix }}');

-- name: name_is_taken
-- Whether a name is taken in the schema of a table. Parameters: the name and the table.
SELECT FROM pg_class
WHERE relname = %s
    AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = %s::regclass);

-- name: index_to_drop
-- The schema of an index, and whether it enforces something or is partitioned, so that dropping it needs a lock.
SELECT relnamespace::regnamespace::text, indisunique OR indisexclusion OR relkind <> 'i'
FROM pg_index
JOIN pg_class c ON c.oid = indexrelid
WHERE c.oid = to_regclass(%s);

-- name: adopt_index
-- The body of a DO that renames the index that a node has built, or else builds it. A template for psycopg.sql.SQL.
-- The node may drop the index at any time, but not once it has been renamed.
DECLARE
    built oid;
    old text;
BEGIN
    SELECT c.oid, c.oid::regclass::text INTO built, old
    FROM pg_class c
    JOIN pg_index i ON i.indexrelid = c.oid
    WHERE c.relname = {temporary} AND i.indisvalid;
    IF FOUND THEN
        EXECUTE 'ALTER INDEX IF EXISTS ' || old || ' RENAME TO ' || {name};
    END IF;
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = built) THEN
        EXECUTE {create};
    END IF;
END
