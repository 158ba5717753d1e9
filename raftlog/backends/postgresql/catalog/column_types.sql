-- name: type_description
-- A lateral subquery that describes the type `t`. Its columns are the arguments of ColumnType.of().
WITH RECURSIVE domains (type, base) AS (
    VALUES (t.oid, t.typbasetype)
    UNION ALL
    SELECT base, (SELECT typbasetype FROM pg_type WHERE oid = base)
    FROM domains
    WHERE base <> 0
)
SELECT
    ARRAY[(SELECT nspname FROM pg_namespace WHERE oid = t.typnamespace), t.typname]::text[],
    ARRAY[(SELECT nspname FROM pg_namespace WHERE oid = b.typnamespace), b.typname]::text[],
    coalesce(equality.nspname, 'pg_catalog'),
    b.typcategory <> 'A'
        AND b.typdelim = ','
        AND coalesce(equality.oprcanhash, b.typtype = 'e' OR b.oid = 'varchar'::regtype),
    EXISTS (SELECT FROM pg_cast WHERE castsource = 'text'::regtype AND casttarget = b.oid)
        AND NOT EXISTS (SELECT FROM pg_cast WHERE castsource = 'bpchar'::regtype AND casttarget = b.oid)
FROM domains
JOIN pg_type b ON b.oid = domains.type AND domains.base = 0
LEFT JOIN LATERAL (
    SELECT nspname, oprcanhash
    FROM pg_operator o
    JOIN pg_namespace n ON n.oid = oprnamespace
    WHERE (oprname, oprleft, oprright) = ('=', b.oid, b.oid) AND b.typtype = 'b'
    ORDER BY o.oid
    LIMIT 1
) AS equality ON true;
