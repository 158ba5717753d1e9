-- name: nondeterministic_names
-- Whether any of these names is a function that may be nondeterministic, or a domain with a default.
-- Parameters: the names of calls, those that depend only on settings, and all names.
SELECT 1
FROM pg_proc
WHERE proname = ANY(%s)
    AND (
        pronamespace <> 'pg_catalog'::regnamespace
        OR (provolatile <> 'i' OR prokind <> 'f') AND proname <> ALL(%s)
    )
UNION ALL
SELECT 1
FROM unnest(%s::name[]) AS given
WHERE EXISTS (SELECT FROM pg_type WHERE typname = given AND typdefaultbin IS NOT NULL OFFSET 0);

-- name: relations
-- The schema, the name and the fields of a _Relation. Parameters: arrays of the schemas and names of tables.
SELECT
    n.nspname,
    c.relname,
    {{ is_replicated }} AND NOT (c.relhassubclass OR c.relrowsecurity),
    NOT EXISTS (SELECT FROM pg_constraint k WHERE k.confrelid = c.oid AND k.confdeltype NOT IN ('a', 'r'))
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
JOIN unnest(%s::text[], %s::text[]) AS given (schema, name)
    ON (n.nspname, c.relname) = (given.schema, given.name);
