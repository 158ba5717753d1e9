-- name: sqlite_views_and_triggers
SELECT type, name, tbl_name, sql FROM sqlite_master WHERE type IN ('view', 'trigger');

-- name: sqlite_foreign_keys
-- Like the next statement, this returns each object's kind, its name, its own table, a table that it uses, and
-- the SQL that drops it, if there is any.
SELECT 'foreign key', t.name || '.' || k."from", t.name, k."table", ''
FROM sqlite_master t, pragma_foreign_key_list(t.name) k
WHERE t.type = 'table';

-- name: postgresql_dependents
WITH dependent AS (
    SELECT r.tableoid, r.oid, 'view' AS kind, ev_class::regclass::text AS name, ev_class AS own,
        format('DROP %s %s', CASE relkind WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE 'VIEW' END, ev_class::regclass) AS sql
    FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class WHERE rulename = '_RETURN'
    UNION ALL
    SELECT tableoid, oid, 'rule', rulename, ev_class, format('DROP RULE %I ON %s', rulename, ev_class::regclass)
    FROM pg_rewrite WHERE rulename <> '_RETURN'
    UNION ALL
    SELECT tableoid, oid, 'policy', polname, polrelid, format('DROP POLICY %I ON %s', polname, polrelid::regclass)
    FROM pg_policy
    UNION ALL
    SELECT tableoid, oid, 'foreign key', conname, conrelid,
        format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname)
    FROM pg_constraint WHERE contype = 'f'
    UNION ALL
    SELECT tableoid, oid, 'function', proname, 0, 'DROP ROUTINE ' || oid::regprocedure
    FROM pg_proc WHERE prosqlbody IS NOT NULL
)
SELECT dependent.kind, dependent.name, coalesce(own.relname, ''), used.relname, dependent.sql
FROM dependent
JOIN pg_depend d ON (d.classid, d.objid, d.refclassid) = (dependent.tableoid, dependent.oid, 'pg_class'::regclass)
JOIN pg_class used ON used.oid = d.refobjid AND pg_table_is_visible(used.oid)
LEFT JOIN pg_class own ON own.oid = dependent.own
UNION
-- PostgreSQL records no dependency for the text of a trigger's function.
SELECT 'trigger', t.tgname, own.relname, word[1], format('DROP TRIGGER %I ON %s', t.tgname, own.oid::regclass)
FROM pg_trigger t
JOIN pg_class own ON own.oid = t.tgrelid
JOIN pg_proc p ON p.oid = t.tgfoid AND p.pronamespace::regnamespace::text NOT IN ('pg_catalog', 'raftlog')
CROSS JOIN regexp_matches(p.prosrc, '(\w+)', 'g') AS word;
