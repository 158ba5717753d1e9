-- name: table_states
-- The OID and the _TableState of each table and materialized view.
-- It locks no table, so it does not wait for another migration.
WITH locks AS MATERIALIZED (
    SELECT relation, array_agg(mode ORDER BY mode) AS modes
    FROM pg_lock_status()
    WHERE pid = pg_backend_pid() AND locktype = 'relation' AND mode <> 'SIReadLock'
    GROUP BY relation
)
SELECT
    c.oid::bigint,
    n.nspname,
    c.relname,
    c.relkind = 'm',
    c.relkind = 'm' OR {{ has_own_trigger }},
    coalesce(
        (
            SELECT extname
            FROM pg_depend
            JOIN pg_extension e ON e.oid = refobjid
            WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e')
        ),
        ''
    ),
    c.relnatts,
    c.relfilenode,
    pg_stat_get_xact_tuples_inserted(c.oid)
        + pg_stat_get_xact_tuples_updated(c.oid)
        + pg_stat_get_xact_tuples_deleted(c.oid),
    columns.*,
    coalesce(locks.modes, '{}')
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN locks ON locks.relation = c.oid,
LATERAL (
    SELECT
        string_agg(concat_ws(' ', a.attnum, a.atttypid, a.attgenerated), ';' ORDER BY a.attnum),
        coalesce(array_agg(e.oid || e.enumlabel) FILTER (WHERE e.oid IS NOT NULL), '{}'),
        coalesce(bool_or(b.typtype = 'c' OR b.typname LIKE 'reg%'), false)
    FROM pg_attribute a
    -- Without OFFSET 0, pg_type would be scanned for each table.
    CROSS JOIN LATERAL (SELECT * FROM pg_type WHERE oid = a.atttypid OFFSET 0) t
    JOIN pg_type b ON b.oid = CASE
        WHEN t.typbasetype <> 0 THEN t.typbasetype
        WHEN t.typcategory = 'A' THEN t.typelem
        ELSE t.oid
    END
    LEFT JOIN pg_enum e ON e.enumtypid = b.oid
    WHERE a.attrelid = c.oid
        AND a.attnum > 0
        AND NOT a.attisdropped
) AS columns
WHERE {{ has_rows }};

-- name: locked_here
-- Those of some relations that this transaction has locked. Parameter: their OIDs.
SELECT relation::bigint
FROM pg_lock_status()
WHERE pid = pg_backend_pid() AND relation = ANY (%s::oid[]);

-- name: sees_all_rows
-- Returns a row if the current role can read every row of a table. Parameter: its OID.
SELECT FROM pg_class
WHERE oid = %s
    AND has_table_privilege(oid, 'SELECT')
    AND NOT row_security_active(oid)
    AND has_schema_privilege(relnamespace, 'USAGE');
