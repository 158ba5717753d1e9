-- name: unreliable_constraints
-- The constraints of some tables, and of the domains in their columns, that may reject an old row.
-- The project's objects have OIDs from 16384.
WITH RECURSIVE
-- An inherited constraint can only be dropped from the parent, which drops it from all children.
family (relation) AS (
    SELECT unnest(%(tables)s::oid[])
    UNION
    SELECT CASE relation WHEN inhrelid THEN inhparent ELSE inhrelid END
    FROM family
    JOIN pg_inherits ON relation IN (inhrelid, inhparent)
),
depths (relation, depth) AS (
    SELECT relation, 0
    FROM family
    UNION
    SELECT inhrelid, depth + 1
    FROM depths
    JOIN pg_inherits ON inhparent = relation
),
used (type) AS (
    SELECT reltype
    FROM pg_class
    WHERE oid = ANY(%(tables)s::oid[])
    UNION
    SELECT part
    FROM used
    JOIN pg_type t ON t.oid = used.type,
    LATERAL (
        VALUES (t.typbasetype), (t.typelem)
        UNION ALL
        SELECT atttypid
        FROM pg_attribute
        WHERE attrelid = t.typrelid
        UNION ALL
        SELECT rngsubtype
        FROM pg_range
        WHERE t.oid IN (rngtypid, rngmultitypid)
    ) AS parts (part)
),
checks AS (
    SELECT k.*, (SELECT max(depth) FROM depths WHERE relation = conrelid) AS depth
    FROM pg_constraint k
    LEFT JOIN pg_class c ON c.oid = conrelid
    LEFT JOIN pg_type t ON t.oid = contypid
    WHERE contype IN ('c', 'n')
        AND k.oid >= 16384
        AND pg_has_role(coalesce(relowner, typowner), 'USAGE')
        AND (conrelid IN (TABLE family) OR contypid <> 0 AND contypid IN (TABLE used))
),
-- The project's own functions count even if they are IMMUTABLE, because PostgreSQL does not verify that.
unreliable AS (
    SELECT conname, contypid
    FROM checks
    WHERE NOT convalidated
        OR conbin::text ~ 'SQLVALUEFUNCTION|COERCEVIAIO|COERCETODOMAIN '
        -- A domain's constraint that may reject NULL, which an outer join can put into an array or a composite value.
        OR contypid <> 0 AND conbin::text ~ 'NULLTEST|BOOLEANTEST|DISTINCTEXPR|COALESCE|CASEEXPR'
        OR EXISTS (
            SELECT FROM regexp_matches(conbin::text, ':(?:op)?funcid (\d+)', 'g') AS called
            JOIN pg_proc p ON p.oid = called[1]::oid
            WHERE provolatile <> 'i' OR p.oid >= 16384 OR contypid <> 0 AND NOT proisstrict
        )
)
SELECT
    CASE contypid WHEN 0 THEN 'TABLE' ELSE 'DOMAIN' END,
    CASE contypid WHEN 0 THEN conrelid::regclass::text ELSE contypid::regtype::text END,
    quote_ident(conname),
    pg_get_constraintdef(oid),
    obj_description(oid, 'pg_constraint'),
    convalidated,
    conislocal
FROM checks
WHERE (conname, contypid) IN (TABLE unreliable)
ORDER BY depth, oid;

-- name: mark_valid
-- Marks a constraint as valid without checking any row. Parameters: a ConstraintName.
UPDATE pg_catalog.pg_constraint
SET convalidated = true
WHERE quote_ident(conname) = %(name)s
    AND CASE %(kind)s
        WHEN 'TABLE' THEN conrelid = to_regclass(%(owner)s)
        ELSE contypid = to_regtype(%(owner)s)
    END;

-- name: not_valid_constraints
-- The ConstraintName of each CHECK constraint and foreign key that is NOT VALID.
SELECT
    CASE contypid WHEN 0 THEN 'TABLE' ELSE 'DOMAIN' END,
    CASE contypid WHEN 0 THEN conrelid::regclass::text ELSE contypid::regtype::text END,
    quote_ident(conname)
FROM pg_constraint
WHERE contype IN ('c', 'f') AND NOT convalidated
ORDER BY oid;

-- name: constraints_to_validate
-- The constraint that VALIDATE CONSTRAINT names, with its copies in the tables that inherit it.
WITH RECURSIVE heirs (relation) AS (
    SELECT to_regclass(%(owner)s)::oid
    WHERE %(kind)s = 'TABLE'
    UNION
    SELECT inhrelid
    FROM heirs
    JOIN pg_inherits ON inhparent = relation
)
SELECT
    %(kind)s,
    CASE contypid WHEN 0 THEN conrelid::regclass::text ELSE contypid::regtype::text END,
    quote_ident(conname)
FROM pg_constraint
WHERE contype IN ('c', 'f')
    AND conname = (parse_ident(%(name)s))[1]::name
    AND CASE %(kind)s WHEN 'TABLE' THEN conrelid IN (TABLE heirs) ELSE contypid = to_regtype(%(owner)s) END;
