-- name: index_definitions
-- The indexes that SQLite creates for constraints have no SQL, and compute nothing.
SELECT name, sql
FROM main.sqlite_master
WHERE type = 'index' AND tbl_name = ? AND sql NOT NULL;

-- name: expressions_of_index
-- The positions in an index that hold an expression instead of a column.
SELECT seqno
FROM pragma_index_xinfo(?, 'main')
WHERE cid = {{ expression }};

-- name: computed_indexes
-- The table's indexes with a part whose value or order is computed by the host.
SELECT DISTINCT list.name
FROM pragma_index_list(:table, 'main') AS list, pragma_index_xinfo(list.name, 'main') AS part
WHERE list.partial
    OR part.cid = {{ expression }}
    -- Any other collation is a function of the application.
    OR upper(part.coll) NOT IN ('BINARY', 'NOCASE', 'RTRIM')
    OR part.cid IN (SELECT cid FROM pragma_table_xinfo(:table, 'main') WHERE hidden = {{ generated_virtual }});
