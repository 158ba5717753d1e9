-- name: rewritten_function
-- Rewrites the dynamic SQL of a function.
CREATE OR REPLACE FUNCTION raftlog.rewritten(command text)
RETURNS text
LANGUAGE plpgsql STRICT AS $body$
DECLARE
    parts text[] := regexp_match(command, $$^\s*NOTIFY\s+("(?:[^"]|"")+"|[^\s,;]+)\s*(?:,(.*[^\s;]))?[\s;]*$ $$, 'ix');
BEGIN
    IF parts IS NOT NULL THEN
        RETURN format('SELECT raftlog.pg_notify(%L, %s)', (parse_ident(parts[1]))[1]::name, coalesce(parts[2], 'NULL'));
    END IF;
    RETURN regexp_replace(command, $${{ call_pattern }}$$, $$raftlog.\1($$, 'gi');
END $body$;

-- name: no_rows_table
-- The table that the rewritten actions of rules write no rows to.
-- A publication of all tables would refuse a DELETE from one without a replica identity.
DO $$ BEGIN
    CREATE TABLE IF NOT EXISTS raftlog.no_rows ();
    IF (SELECT relreplident <> 'f' FROM pg_class WHERE oid = 'raftlog.no_rows'::regclass) THEN
        ALTER TABLE raftlog.no_rows REPLICA IDENTITY FULL, ADD CHECK (false);
        GRANT INSERT, DELETE ON raftlog.no_rows TO PUBLIC;
    END IF;
END $$;

-- name: definitions
-- The definitions that may call pg_notify() of a schema, each with its body if that is a string. The project's
-- objects have OIDs from 16384.
WITH sought (call) AS (
    SELECT ':utilityStmt \{NOTIFY|:funcid (' || string_agg(oid::text, '|') || ') '
    FROM pg_proc
    WHERE proname = 'pg_notify' AND pronamespace = to_regnamespace(%s)
)
SELECT pg_get_functiondef(p.oid), CASE WHEN prosqlbody IS NULL THEN prosrc END, lanname::text
FROM pg_proc p
JOIN pg_language l ON l.oid = prolang,
sought
WHERE p.oid >= 16384
    AND CASE
        WHEN lanname NOT IN ('c', 'internal') AND pg_has_role(proowner, 'USAGE')
        THEN pronamespace <> to_regnamespace('raftlog') AND (prosrc ~* 'notify' OR prosqlbody::text ~ call)
    END
UNION ALL
SELECT 'CREATE OR REPLACE' || substr(pg_get_ruledef(r.oid), length('CREATE') + 1), NULL, 'rule'
FROM pg_rewrite r
JOIN pg_class c ON c.oid = ev_class,
sought
WHERE r.oid >= 16384
    AND relkind <> 'm'
    AND pg_has_role(relowner, 'USAGE')
    AND ev_action::text ~ call;
