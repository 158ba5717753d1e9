-- name: table_states_function
-- Returns the OID of each table and materialized view among `relations`, and its TableState without the locks. NULL
-- stands for all relations. It locks no table, so it does not wait for another migration.
CREATE OR REPLACE FUNCTION raftlog.table_states(relations oid[])
RETURNS TABLE (
    id bigint, schema_name name, table_name name, is_view boolean, is_replicated boolean, extension name,
    column_count smallint, file_node oid, rows_written bigint, column_types text, enum_labels text[], names_objects boolean
)
LANGUAGE plpgsql STABLE {{ by_index }} AS $$
BEGIN
    IF relations IS NULL THEN
        relations := ARRAY(SELECT oid FROM pg_class WHERE relkind IN ('r', 'm'));
    END IF;
    RETURN QUERY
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
        columns.*
    FROM pg_class c
    -- Without OFFSET 0, the planner may search each schema for the tables.
    CROSS JOIN LATERAL (SELECT * FROM pg_namespace WHERE oid = c.relnamespace OFFSET 0) AS n,
    LATERAL (
        SELECT
            string_agg(concat_ws(' ', a.attnum, a.atttypid, a.attgenerated), ';' ORDER BY a.attnum),
            coalesce(array_agg(e.oid || e.enumlabel) FILTER (WHERE e.oid IS NOT NULL), '{}'),
            coalesce(bool_or(b.typtype = 'c' OR b.typname LIKE 'reg%'), false)
        FROM pg_attribute a
        JOIN pg_type t ON t.oid = a.atttypid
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
    WHERE c.oid = ANY (relations) AND {{ has_rows }};
END $$;
