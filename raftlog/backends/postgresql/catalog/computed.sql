-- name: search_every_schema
-- Lets function bodies resolve unqualified names: first as the project's sessions do, then in its other schemas.
SELECT set_config(
    'search_path',
    concat_ws(
        ', ',
        'pg_catalog',
        (SELECT nullif(reset_val, '') FROM pg_settings WHERE name = 'search_path'),
        (
            SELECT string_agg(quote_ident(nspname), ', ' ORDER BY nspname)
            FROM pg_namespace
            WHERE nspname !~ '^(pg_|information_schema$|raftlog$|raftlog_replaced_)'
        )
    ),
    true
);

-- name: computed_values
-- The label and the SQL of each computed value of a table. Part 0 of an index is its condition.
SELECT attname::text, quote_ident(attname)
FROM pg_attribute
WHERE attrelid = %(table)s
    AND attgenerated <> ''
    AND NOT attisdropped
UNION ALL
SELECT
    format('index %%s, part %%s', c.relname, part),
    format(
        'CASE WHEN %%s THEN %%s END',
        coalesce(pg_get_expr(indpred, indrelid), 'true'),
        CASE part WHEN 0 THEN 'true' ELSE pg_get_indexdef(indexrelid, part, false) END
    )
FROM pg_index
JOIN pg_class c ON c.oid = indexrelid,
generate_series(0, indnkeyatts) AS part
WHERE indrelid = %(table)s
    AND CASE part WHEN 0 THEN indpred IS NOT NULL ELSE indkey[part - 1] = 0 END
    AND NOT starts_with(c.relname, '{{ unfinished_prefix }}');
