-- name: sqlite_views_and_triggers
SELECT type, name, tbl_name, sql FROM sqlite_master WHERE type IN ('view', 'trigger');

-- name: sqlite_foreign_keys
-- Like the next statement, this returns each object's kind, its name, its own table, and a table that it uses.
SELECT 'foreign key', t.name || '.' || k."from", t.name, k."table"
FROM sqlite_master t, pragma_foreign_key_list(t.name) k
WHERE t.type = 'table';

-- name: postgresql_dependents
WITH dependent AS (
    SELECT tableoid, oid, 'view' AS kind, ev_class::regclass::text AS name, ev_class AS own FROM pg_rewrite
    UNION ALL
    SELECT tableoid, oid, 'policy', polname, polrelid FROM pg_policy
    UNION ALL
    SELECT tableoid, oid, 'foreign key', conname, conrelid FROM pg_constraint WHERE contype = 'f'
    UNION ALL
    SELECT tableoid, oid, 'function', proname, 0 FROM pg_proc WHERE prosqlbody IS NOT NULL
)
SELECT dependent.kind, dependent.name, coalesce(own.relname, ''), used.relname
FROM dependent
JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = (dependent.tableoid, dependent.oid, 'pg_class'::regclass)
JOIN pg_class used ON used.oid = d.refobjid AND pg_table_is_visible(used.oid)
LEFT JOIN pg_class own ON own.oid = dependent.own
UNION
-- PostgreSQL records no dependency for the text of a trigger's function.
SELECT 'trigger', t.tgname, own.relname, word[1]
FROM pg_trigger t
JOIN pg_class own ON own.oid = t.tgrelid
JOIN pg_proc p ON p.oid = t.tgfoid AND p.pronamespace::regnamespace::text NOT IN ('pg_catalog', 'raftlog')
CROSS JOIN regexp_matches(p.prosrc, '(\w+)', 'g') AS word;
