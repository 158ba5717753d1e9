-- name: table_with_domain
-- The OID of a table, if a domain is the type of one of its columns. Parameter: its name in SQL.
SELECT attrelid::bigint
FROM pg_catalog.pg_attribute
WHERE attrelid = %s::regclass
    AND NOT attisdropped
    AND (SELECT typtype FROM pg_catalog.pg_type WHERE oid = atttypid) = 'd'
LIMIT 1;
