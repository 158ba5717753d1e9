-- name: table
SELECT sql FROM sqlite_master WHERE type = 'table' AND name = %s COLLATE NOCASE;

-- name: columns
SELECT name, type, "notnull", dflt_value, pk FROM pragma_table_xinfo(%s);

-- name: indexes
SELECT list.name, list."unique", list.partial, master.sql
FROM pragma_index_list(%s) list
LEFT JOIN sqlite_master master ON master.type = 'index' AND master.name = list.name
WHERE list.origin <> 'pk';

-- name: index_keys
-- An expression has no name.
SELECT name, upper(coll), "desc" FROM pragma_index_xinfo(%s) WHERE key ORDER BY seqno;

-- name: foreign_keys
SELECT id, "table", on_delete, on_update, "from" FROM pragma_foreign_key_list(%s) ORDER BY id, seq;

-- name: triggers
-- raftlog's own triggers are temporary, and so not listed here.
SELECT name, sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = %s COLLATE NOCASE;
