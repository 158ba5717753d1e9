-- Queries for objects that the open transaction has created or altered, which `age(xmin) <= 0` selects.

-- name: new_objects_that_read_settings
-- Constraints and indexes that call a function of the project which reads a custom setting.
SELECT pg_describe_object(d.classid, d.objid, 0)
FROM pg_proc p
JOIN pg_depend d ON (refclassid, refobjid) = ('pg_proc'::regclass, p.oid)
WHERE p.oid >= 16384
    AND prosrc ~* $$current_setting\(\s*'\w+\.$$
    AND least(age(p.xmin), age(d.xmin)) <= 0
    AND (classid = 'pg_constraint'::regclass OR (classid = 'pg_class'::regclass AND objsubid = 0))
UNION ALL
-- Constraints that call current_setting() themselves.
SELECT pg_describe_object(tableoid, oid, 0)
FROM pg_constraint
WHERE age(xmin) <= 0
    AND conbin::text ~ ANY (SELECT ':funcid ' || oid || ' ' FROM pg_proc WHERE proname = 'current_setting');

-- name: new_unlogged_relations
SELECT c.oid::regclass::text
FROM pg_class c
WHERE {{ is_unlogged }}
    AND age(c.xmin) <= 0;
