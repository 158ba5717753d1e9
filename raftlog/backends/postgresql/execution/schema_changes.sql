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

-- name: new_objects_that_need_temporary_ones
-- An object that belongs to a table, such as a default, has no schema of its own, but its identity names the table's.
SELECT format('%s %s', dependent.type, dependent.identity)
FROM pg_depend,
    pg_identify_object(classid, objid, objsubid) AS dependent,
    pg_identify_object(refclassid, refobjid, 0) AS needed
WHERE pg_my_temp_schema() <> 0
    AND age(xmin) <= 0
    AND deptype = 'n'
    AND needed.schema ~ '^pg_temp'
    AND coalesce(dependent.schema, dependent.identity) !~ 'pg_temp';
