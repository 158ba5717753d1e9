-- name: sqlite_unique
-- The name of each unique index, with each of its columns, or NULL for an expression.
SELECT list.name, info.name
FROM pragma_index_list(%s) list, pragma_index_info(list.name) info
WHERE list."unique" AND list.origin <> 'pk';

-- name: postgresql_unique
SELECT c.relname, a.attname
FROM pg_index i
JOIN pg_class c ON c.oid = i.indexrelid
CROSS JOIN unnest(i.indkey[:i.indnkeyatts - 1]) AS number
LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = number
WHERE i.indrelid = %s::regclass AND (i.indisunique OR i.indisexclusion) AND NOT i.indisprimary;

-- name: sqlite_triggers
SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = %s COLLATE NOCASE;

-- name: postgresql_triggers
SELECT t.tgname
FROM pg_trigger t
JOIN pg_proc p ON p.oid = t.tgfoid AND p.pronamespace::regnamespace::text <> 'raftlog'
WHERE t.tgrelid = %s::regclass AND NOT t.tgisinternal;
