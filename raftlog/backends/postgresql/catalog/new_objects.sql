-- name: unreplicable_objects_function
-- Returns the objects of a scope (scope.py) that other hosts could not maintain, each with its problem. It considers only
-- those that the open transaction has created or altered, which `age(xmin) <= 0` selects.
CREATE OR REPLACE FUNCTION raftlog.unreplicable_objects(scope oid[])
RETURNS TABLE (object text, problem text)
LANGUAGE plpgsql STABLE {{ by_index }} AS $body$
DECLARE
    -- The constraint of a domain has the relation 0.
    relations CONSTANT oid[] := coalesce(scope, ARRAY(SELECT oid FROM pg_class) || 0::oid);
    constraints CONSTANT oid[] := ARRAY(SELECT oid FROM pg_constraint WHERE conrelid = ANY (relations));
BEGIN
    -- Constraints and indexes that call a function of the project which reads a custom setting.
    RETURN QUERY
    WITH calls AS MATERIALIZED (
        SELECT classid, objid, refclassid, refobjid, xmin
        FROM pg_depend
        WHERE classid = 'pg_constraint'::regclass AND objid = ANY (constraints)
            OR classid = 'pg_class'::regclass AND objid = ANY (relations) AND objsubid = 0
    )
    SELECT pg_describe_object(d.classid, d.objid, 0), 'reads setting'
    FROM calls d
    WHERE refclassid = 'pg_proc'::regclass AND EXISTS (
        SELECT FROM pg_proc p
        WHERE p.oid = refobjid AND prosrc ~* $$current_setting\(\s*'\w+\.$$ AND least(age(p.xmin), age(d.xmin)) <= 0
        OFFSET 0
    );

    -- Constraints that call current_setting() themselves.
    RETURN QUERY
    SELECT pg_describe_object(tableoid, oid, 0), 'reads setting'
    FROM pg_constraint
    WHERE oid = ANY (constraints)
        AND age(xmin) <= 0
        AND conbin::text ~ ANY (ARRAY(SELECT ':funcid ' || oid || ' ' FROM pg_proc WHERE proname = 'current_setting'));

    RETURN QUERY
    SELECT c.oid::regclass::text, 'is unlogged'
    FROM pg_class c
    WHERE c.oid = ANY (relations) AND {{ is_unlogged }} AND age(c.xmin) <= 0;

    RETURN QUERY
    SELECT format('schema %I', nspname), 'has reserved name'
    FROM pg_namespace
    WHERE scope IS NULL AND starts_with(nspname, 'raftlog_replaced_') AND age(xmin) <= 0;

    -- An object that belongs to a table, such as a default, has no schema of its own, but its identity names the table's.
    IF pg_my_temp_schema() <> 0 THEN
        RETURN QUERY
        SELECT format('%s %s', dependent.type, dependent.identity), 'needs temporary'
        FROM pg_depend,
            pg_identify_object(classid, objid, objsubid) AS dependent,
            pg_identify_object(refclassid, refobjid, 0) AS needed
        WHERE age(xmin) <= 0
            AND deptype = 'n'
            AND needed.schema ~ '^pg_temp'
            AND coalesce(dependent.schema, dependent.identity) !~ 'pg_temp';
    END IF;
END $body$;

-- name: disordered_heirs
-- The tables that have just inherited a column out of order. pg_dump would put inherited columns first, in the order of
-- the parents, so the rows of a restored table would no longer match their images. A partition keeps its own order.
SELECT heir::regclass::text
FROM (
    SELECT
        own.attrelid AS heir,
        own.attnum,
        own.attinhcount > 0 AND age(own.xmin) <= 0 AS is_new,
        min(ARRAY[i.inhseqno, inherited.attnum]) FILTER (WHERE inherited.attnum > 0) AS origin
    FROM pg_inherits i
    JOIN pg_class c ON c.oid = i.inhrelid AND c.relkind = 'r' AND NOT c.relispartition AND c.relpersistence <> 't'
    JOIN pg_attribute own ON own.attrelid = i.inhrelid AND own.attnum > 0 AND NOT own.attisdropped
    LEFT JOIN pg_attribute inherited ON (inherited.attrelid, inherited.attname) = (i.inhparent, own.attname)
    GROUP BY 1, 2, 3
) AS columns
GROUP BY heir
HAVING bool_or(is_new) AND array_agg(attnum ORDER BY attnum) <> array_agg(attnum ORDER BY origin, attnum);
