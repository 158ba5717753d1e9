-- The project's objects by name, as far as pg_dump preserves them. definitions.py explains their use.

-- name: is_written_here_function
-- Whether a visible row with this xmin was written by the calling transaction, or by one of its savepoints.
CREATE OR REPLACE FUNCTION raftlog.is_written_here(writer xid)
RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    own xid8 := pg_current_xact_id_if_assigned();
    distance bigint := age(xid(own))::bigint - age(writer);
BEGIN
    IF own IS NULL OR distance < 0 THEN
        RETURN false;
    END IF;
    RETURN pg_xact_status((own::text::bigint + distance)::text::xid8) = 'in progress';
EXCEPTION WHEN invalid_parameter_value THEN
    -- The row is frozen, and its xmin is from before a wraparound.
    RETURN false;
END $$;

-- name: privileges_function
-- An owner and an access control list as text, without the order and the grantors, which a dump does not preserve.
CREATE OR REPLACE FUNCTION raftlog.privileges(owner oid, acl aclitem[])
RETURNS text
LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat(
        owner::regrole,
        ARRAY(SELECT DISTINCT regexp_replace(item::text, '/.*', '') COLLATE "C" FROM unnest(acl) AS item ORDER BY 1)
    )
$$;

-- name: columns
-- The next four queries have a row for each object, or for a part of one that can change by itself.
--
--     id, part     identify it on this server
--     name         identifies it on all servers
--     version      changes with its definition. A catalog row's address serves, unless PostgreSQL rewrites that row for
--                  reasons that differ between servers
--     xmin         of that catalog row
--     definition   takes far longer than the rest, and may lock tables, so it is NULL unless `described` has the ID
--
-- The project's objects have OIDs from 16384.
id, part, name, version, xmin, definition

-- name: constraints
-- A CHECK or a foreign key may be NOT VALID on one host only (rule: repeated checks).
-- Only PostgreSQL 18 lists NOT NULL here, and a
-- restore may give other names to the copies of a partitioned table's constraints. IS TRUE keeps the planner from the
-- index on conparentid, in which nearly all constraints have the value 0.
SELECT oid, 'constraint',
    format('constraint %I on %s', conname, CASE contypid WHEN 0 THEN conrelid::regclass::text ELSE contypid::regtype::text END),
    concat(conname, condeferrable, condeferred, convalidated OR contype IN ('c', 'f')),
    xmin,
    CASE WHEN oid = ANY (described) THEN regexp_replace(pg_get_constraintdef(oid), ' NOT VALID$', '') END
FROM pg_constraint
WHERE contype NOT IN ('n', 't')
    AND (conparentid = 0) IS TRUE

-- name: comments
-- A restore keeps the comments that this server has given to its extensions, and to the schema public.
SELECT objoid, 'comment ' || objsubid, format('comment on %s %s', identified.type, identified.identity), description,
    xmin, description
FROM pg_description, pg_identify_object(classoid, objoid, objsubid) AS identified
WHERE objoid >= 16384
    AND classoid NOT IN ('pg_extension'::regclass, 'pg_namespace'::regclass, 'pg_publication'::regclass)
    AND identified.identity !~ 'pg_temp'

-- name: parts_of_relations
-- The `relations` and all that belongs to them, except for comments.
SELECT oid, 'relation',
    CASE relkind
        WHEN 'v' THEN 'view '
        WHEN 'm' THEN 'materialized view '
        WHEN 'S' THEN 'sequence '
        WHEN 'c' THEN 'type '
        ELSE 'table '
    END || oid::regclass,
    concat(
        relname, relnamespace, relkind, reloptions, relreplident, relrowsecurity, relforcerowsecurity, relpartbound
    ),
    xmin,
    CASE WHEN oid = ANY (described) THEN concat_ws(
        ' ', relkind, relpersistence, relreplident, relrowsecurity, relforcerowsecurity,
        ARRAY(SELECT option COLLATE "C" FROM unnest(reloptions) AS option ORDER BY 1),
        pg_get_expr(relpartbound, 0), pg_get_partkeydef(oid)
    ) END
FROM pg_class
WHERE oid = ANY (relations)

UNION ALL
SELECT oid, 'privileges', 'owner and privileges of ' || oid::regclass, concat(relowner, relacl), xmin,
    CASE WHEN oid = ANY (described) THEN raftlog.privileges(
        relowner, coalesce(relacl, acldefault(translate(relkind, 'Svmpfc', 'srrrrr')::"char", relowner))
    ) END
FROM pg_class
WHERE oid = ANY (relations)

UNION ALL
SELECT inhrelid, 'parent ' || inhparent, format('parent %s of %s', inhparent::regclass, inhrelid::regclass), '', xmin, ''
FROM pg_inherits
WHERE inhrelid = ANY (relations)

UNION ALL
SELECT attrelid, 'column ' || attnum, format('column %s.%I', attrelid::regclass, attname),
    concat_ws(' ', attname, atttypid, atttypmod, attnotnull, attidentity, attgenerated, attcollation, attacl),
    xmin,
    CASE WHEN attrelid = ANY (described) THEN concat_ws(
        ' ', format_type(atttypid, atttypmod), attnotnull, attidentity, attgenerated, attcollation::regcollation,
        raftlog.privileges(0, attacl)
    ) END
FROM pg_attribute
WHERE attrelid = ANY (relations)
    AND attnum > 0
    AND NOT attisdropped

UNION ALL
SELECT d.oid, 'default', format('default of %s.%I', adrelid::regclass, attname), concat(d.xmin, d.ctid), d.xmin,
    CASE WHEN d.oid = ANY (described) THEN pg_get_expr(adbin, adrelid) END
FROM pg_attrdef d
JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
WHERE adrelid = ANY (relations)

-- An index that is being built concurrently exists on some hosts before it does on others.
UNION ALL
SELECT c.oid, 'index', 'index ' || c.oid::regclass, concat(relname, reloptions), c.xmin,
    CASE WHEN c.oid = ANY (described) THEN pg_get_indexdef(c.oid) END
FROM pg_index
JOIN pg_class c ON c.oid = indexrelid
WHERE indrelid = ANY (relations)
    AND (indisvalid OR relkind = 'I')
    AND NOT starts_with(relname, '{{ unfinished_prefix }}')

UNION ALL
SELECT oid, 'trigger', format('trigger %I on %s', tgname, tgrelid::regclass), concat(xmin, ctid), xmin,
    CASE WHEN oid = ANY (described) THEN concat_ws(
        ' ', tgenabled, CASE WHEN tgname NOT IN ({{ own_trigger_names }}) THEN pg_get_triggerdef(oid) END
    ) END
FROM pg_trigger
WHERE tgrelid = ANY (relations) AND NOT tgisinternal

UNION ALL
SELECT oid, 'rule',
    CASE rulename WHEN '_RETURN' THEN 'query of ' ELSE format('rule %I on ', rulename) END || ev_class::regclass,
    concat(xmin, ctid), xmin, CASE WHEN oid = ANY (described) THEN concat_ws(' ', ev_enabled, pg_get_ruledef(oid)) END
FROM pg_rewrite
WHERE ev_class = ANY (relations)

UNION ALL
SELECT oid, 'policy', format('policy %I on %s', polname, polrelid::regclass), concat(xmin, ctid), xmin,
    CASE WHEN oid = ANY (described) THEN concat_ws(
        ' ', polcmd, polpermissive, ARRAY(SELECT unnest(polroles)::regrole::text COLLATE "C" ORDER BY 1),
        pg_get_expr(polqual, polrelid), 'WITH CHECK', pg_get_expr(polwithcheck, polrelid)
    ) END
FROM pg_policy
WHERE polrelid = ANY (relations)

UNION ALL
SELECT oid, 'statistics', format('statistics %s.%I', stxnamespace::regnamespace, stxname), concat(xmin, ctid), xmin,
    CASE WHEN oid = ANY (described) THEN pg_get_statisticsobjdef(oid) END
FROM pg_statistic_ext
WHERE stxrelid = ANY (relations)

UNION ALL
SELECT seqrelid, 'range', 'range of sequence ' || seqrelid::regclass, concat(xmin, ctid), xmin,
    concat_ws(',', seqtypid::regtype, seqstart, seqincrement, seqmin, seqmax, seqcache, seqcycle)
FROM pg_sequence
WHERE seqrelid = ANY (relations)

UNION ALL
{{ constraints }}
    AND conrelid = ANY (relations)

-- name: replaced_schemas
-- The schemas that a restore has replaced, and has yet to drop (rule: replaced schemas).
ARRAY(SELECT oid FROM pg_namespace WHERE starts_with(nspname, 'raftlog_replaced_'))

-- name: other_objects
WITH hidden AS MATERIALIZED (
    -- The members of extensions, temporary objects, raftlog's own, and replaced objects with their parts.
    SELECT objid AS id
    FROM pg_depend
    WHERE deptype = 'e'
        OR refclassid = 'pg_namespace'::regclass
            AND refobjid IN (SELECT oid FROM pg_namespace WHERE nspname ~ '^(pg_temp_|raftlog$|raftlog_replaced_)')
    UNION ALL
    SELECT oid FROM pg_class WHERE relname IN ({{ own_table_names }}) OR relnamespace = ANY ({{ replaced_schemas }})
    UNION ALL
    SELECT objid
    FROM pg_depend
    WHERE refclassid IN ('pg_class'::regclass, 'pg_type'::regclass)
        AND refobjid = ANY (ARRAY(
            SELECT objid
            FROM pg_depend
            WHERE refclassid = 'pg_namespace'::regclass AND refobjid = ANY ({{ replaced_schemas }})
        ))
)
SELECT oid, 'schema', 'schema ' || quote_ident(nspname), nspname::text, xmin, ''
FROM pg_namespace
WHERE nspname !~ '^(pg_|information_schema$|raftlog$|raftlog_replaced_)' AND oid NOT IN (TABLE hidden)

UNION ALL
{{ constraints }}
    AND contypid >= 16384
    AND contypid NOT IN (TABLE hidden)

UNION ALL
{{ comments }}
    AND objoid NOT IN (TABLE hidden)

UNION ALL
SELECT oid, 'function', 'function ' || oid::regprocedure, concat(xmin, ctid), xmin,
    CASE WHEN oid = ANY (described) THEN concat_ws(
        ' ', prokind, provolatile, proisstrict, prosecdef, proconfig, pg_get_function_arguments(oid),
        pg_get_function_result(oid), md5(prosrc), prosrc, pg_get_function_sqlbody(oid),
        raftlog.privileges(proowner, coalesce(proacl, acldefault('f', proowner)))
    ) END
FROM pg_proc
WHERE oid >= 16384 AND oid NOT IN (TABLE hidden)

-- Composite types are among the relations, and an array or a multirange comes with its element's type.
UNION ALL
SELECT oid, 'type', 'type ' || oid::regtype, concat(xmin, ctid), xmin,
    CASE WHEN oid = ANY (described) THEN concat_ws(
        ' ', typtype, typnotnull, format_type(nullif(typbasetype, 0), typtypmod), pg_get_expr(typdefaultbin, 0),
        (SELECT rngsubtype::regtype FROM pg_range WHERE rngtypid = pg_type.oid)
    ) END
FROM pg_type
WHERE oid >= 16384
    AND oid NOT IN (TABLE hidden)
    AND typtype NOT IN ('c', 'm')
    AND (typcategory <> 'A' OR typtype = 'd')

UNION ALL
SELECT enumtypid, 'label ' || oid, format('label %L of type %s', enumlabel, enumtypid::regtype), enumlabel, xmin,
    (SELECT count(*) FROM pg_enum e WHERE e.enumtypid = pg_enum.enumtypid AND e.enumsortorder < pg_enum.enumsortorder)::text
FROM pg_enum
WHERE enumtypid NOT IN (TABLE hidden)

UNION ALL
SELECT oid, 'extension', 'extension ' || quote_ident(extname), extnamespace::text, xmin, extnamespace::regnamespace::text
FROM pg_extension

-- Each server installs the version that it has, so no statement is held to this one. That is why it has no xmin.
UNION ALL
SELECT oid, 'version', 'version of extension ' || quote_ident(extname), '', NULL, extversion
FROM pg_extension

UNION ALL
SELECT oid, 'default privileges', 'default privileges ' || (pg_identify_object(tableoid, oid, 0)).identity,
    defaclacl::text, xmin, raftlog.privileges(defaclrole, defaclacl)
FROM pg_default_acl
WHERE defaclnamespace <> ALL ({{ replaced_schemas }})

-- Of rarer objects, only the name is compared.
UNION ALL
SELECT oid, 'name', format('%s %s', identified.type, identified.identity), identified.identity, xmin, ''
FROM ({{ rare_objects }}) AS rare, pg_identify_object(catalog, oid, 0) AS identified
WHERE oid >= 16384 AND oid NOT IN (TABLE hidden)

-- name: declarations
-- The `relations` of a `scope` (scope.py), without the members of extensions, temporary relations and raftlog's own.
candidates CONSTANT oid[] := coalesce(scope, ARRAY(SELECT oid FROM pg_class WHERE oid >= 16384));
relations CONSTANT oid[] := ARRAY(
    SELECT oid
    FROM pg_class c
    WHERE oid = ANY (candidates)
        AND relkind NOT IN ('i', 'I', 't')
        AND relpersistence <> 't'
        AND relnamespace <> 'raftlog'::regnamespace
        AND relnamespace <> ALL ({{ replaced_schemas }})
        AND relname NOT IN ({{ own_table_names }})
        AND NOT {{ is_in_extension }}
        AND NOT EXISTS (
            SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_type'::regclass, reltype, 'e') OFFSET 0
        )
);

-- name: objects_of_relations
-- The objects in a scope that is not the whole database.
(
    {{ parts_of_relations }}
    UNION ALL
    {{ comments }}
        AND objoid = ANY (relations || ARRAY(
            SELECT objid FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = ANY (relations)
            UNION ALL
            SELECT indexrelid FROM pg_index WHERE indrelid = ANY (relations)
        ))
) AS objects ({{ columns }})

-- name: all_objects
({{ parts_of_relations }} UNION ALL ({{ other_objects }})) AS objects ({{ columns }})

-- name: as_inventory
json_object_agg(
    id || ' ' || part COLLATE "default",
    json_build_array(
        id::bigint, name, version,
        CASE
            WHEN locked IS NULL THEN false
            WHEN xmin = xid(pg_current_xact_id_if_assigned()) THEN true
            WHEN age(xmin) <= 0 THEN raftlog.is_written_here(xmin)
            ELSE false
        END
    )
)

-- name: inventory_function
-- Returns the Inventory of a scope as JSON, or NULL if it is empty. It locks no table of the project. Unless `locked` is
-- NULL, it may leave out the objects that are not among those, and that this transaction has not written.
CREATE OR REPLACE FUNCTION raftlog.inventory(scope oid[], locked oid[])
RETURNS text
LANGUAGE plpgsql STABLE {{ by_index }} SET quote_all_identifiers = off AS $body$
DECLARE
    described CONSTANT oid[] := '{}';
    {{ declarations }};
BEGIN
    IF scope IS NOT NULL THEN
        RETURN (SELECT {{ as_inventory }} FROM {{ objects_of_relations }});
    END IF;
    RETURN (SELECT {{ as_inventory }} FROM {{ all_objects }} WHERE locked IS NULL OR age(xmin) <= 0 OR id = ANY (locked));
END $body$;

-- name: as_definitions
id || ' ' || part COLLATE "default", definition COLLATE "default"

-- name: definitions_function
-- Returns the key and the definition of each part of these objects, which are in the scope. IS TRUE keeps an index from
-- being searched for each pair of a relation and a described object.
CREATE OR REPLACE FUNCTION raftlog.definitions(scope oid[], described oid[])
RETURNS TABLE (key text, object_definition text)
LANGUAGE plpgsql STABLE {{ options }} AS $body$
DECLARE
    {{ declarations }};
BEGIN
    IF scope IS NOT NULL THEN
        RETURN QUERY SELECT {{ as_definitions }} FROM {{ objects_of_relations }} WHERE (id = ANY (described)) IS TRUE;
    ELSE
        RETURN QUERY SELECT {{ as_definitions }} FROM {{ all_objects }} WHERE (id = ANY (described)) IS TRUE;
    END IF;
END $body$;

-- name: own_objects
-- The OIDs and the names of raftlog's own objects. It calls none of raftlog's functions, which may be gone.
SELECT c.oid::bigint, concat_ws(' ', nspname, relname, relnatts)
FROM pg_class c
JOIN pg_namespace n ON n.oid = relnamespace
WHERE relname IN ({{ own_table_names }})
    OR nspname = 'raftlog' AND relname !~ '^gate_'
UNION ALL
SELECT p.oid::bigint, proname
FROM pg_proc p
JOIN pg_namespace n ON n.oid = pronamespace
WHERE p.oid >= 16384 AND nspname = 'raftlog';
