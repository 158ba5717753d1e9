-- name: relations
-- Each of the project's relations, and whether a query of it reads only its own rows. The project's objects have OIDs
-- from 16384. The system catalogs change only with a schema entry, which marks everything.
SELECT
    n.nspname,
    c.relname,
    {{ is_replicated }} AND NOT (c.relrowsecurity OR c.relhassubclass) AND c.relname !~ '^raftlog_'
FROM pg_class c
JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S');

-- name: system_relations
SELECT relname::text
FROM pg_class
WHERE oid < 16384 AND relkind IN ('r', 'v');

-- name: built_in
-- The functions, types and keywords of PostgreSQL itself. Those that run a query are among the names of code too.
SELECT proname::text
FROM pg_proc
WHERE oid < 16384
UNION
SELECT typname
FROM pg_type
WHERE oid < 16384
UNION
SELECT word
FROM pg_get_keywords();

-- name: names_of_code
-- The names through which a query may run code that reads any table: the project's functions and domains, and the
-- built-in functions that run a query. A function behind an operator or a cast has no name in the text.
SELECT proname::text
FROM pg_proc
WHERE oid >= 16384 AND pronamespace::regnamespace::text <> 'raftlog'
    OR proname ~ '_to_xml|^ts_(stat|rewrite)$'
UNION
SELECT typname
FROM pg_type
WHERE oid >= 16384 AND typtype = 'd'
UNION
SELECT '{{ every_query }}'
FROM pg_proc p
WHERE p.oid >= 16384
    AND p.oid IN (
        SELECT oprcode::oid
        FROM pg_operator
        UNION ALL
        SELECT castfunc
        FROM pg_cast
    )
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_proc'::regclass, p.oid, 'e'));
