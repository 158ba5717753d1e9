-- name: catalog_counts
-- Returns the numbers of a Counts.
CREATE OR REPLACE FUNCTION raftlog.catalog_counts(OUT compared bigint, OUT unreadable bigint, OUT not_replicated bigint)
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    SELECT (
        SELECT sum(pg_stat_get_xact_tuples_inserted(id) + pg_stat_get_xact_tuples_updated(id)
                   + pg_stat_get_xact_tuples_deleted(id))
        FROM unnest({{ compared_catalogs }}) AS id
    ), (
        SELECT sum(pg_stat_get_xact_tuples_inserted(id) + pg_stat_get_xact_tuples_updated(id)
                   + pg_stat_get_xact_tuples_deleted(id))
        FROM unnest({{ unreadable_catalogs }}) AS id
    ), (
        SELECT sum(pg_stat_get_xact_tuples_inserted(id) + pg_stat_get_xact_tuples_updated(id)
                   + pg_stat_get_xact_tuples_deleted(id))
        FROM unnest({{ not_replicated_catalogs }}) AS id
    )
    INTO compared, unreadable, not_replicated;
END $$;

-- name: catalog_state
-- Returns a CatalogState. It is STABLE, so that it sees the snapshot of the query that calls it. A row's version is its
-- xmin, except in pg_class, whose rows also change when a relation only gets new contents.
CREATE OR REPLACE FUNCTION raftlog.catalog_state(
    OUT temporary text, OUT permanent text, OUT temporary_names text[], OUT relations bigint[]
)
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET jit = off SET enable_nestloop = off AS $$
BEGIN
    WITH relation AS (
        SELECT oid, xmin, relname, relnamespace, hashtext(ROW(
            relname, relnamespace, relkind, relowner, relacl, reloptions, relam, reltablespace, relpersistence,
            relrowsecurity, relforcerowsecurity, relreplident, reloftype)::text) AS version
        FROM pg_class WHERE oid >= 16384 OR age(xmin) <= 0
    ),
    -- Each other object that has a schema, or that belongs to a table.
    object (id, namespace, xmin) AS (
        {{ objects_in_schemas }}
        UNION ALL
        {{ objects_of_tables }}
        UNION ALL SELECT oid, oid, xmin FROM pg_namespace WHERE nspname !~ '^pg_'
    ),
    own_object AS (
        SELECT * FROM object WHERE id >= 16384 OR age(xmin) <= 0
    ),
    -- Each row that describes a part of such an object.
    detail (id, xmin) AS (
        {{ details }}
        -- Membership in an extension, or a dependency on one.
        UNION ALL SELECT objid, xmin FROM pg_depend WHERE deptype IN ('e', 'x')
    ),
    -- All of these with their schemas and versions. PostgreSQL's own count only if they have just changed.
    part (namespace, version) AS (
        SELECT relnamespace, version FROM relation
        UNION ALL SELECT namespace, xmin::text::bigint FROM own_object
        UNION ALL SELECT coalesce(namespace, 0), detail.xmin::text::bigint FROM detail
        LEFT JOIN (SELECT id, namespace FROM own_object UNION ALL SELECT oid, relnamespace FROM relation) o USING (id)
        WHERE id >= 16384 OR age(detail.xmin) <= 0
    ),
    ignored AS (
        SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_toast' OR pg_is_other_temp_schema(oid)
    ),
    visible AS (
        SELECT namespace = pg_my_temp_schema() AND namespace <> 0 AS is_temporary, version FROM part
        WHERE namespace NOT IN (TABLE ignored)
    )
    SELECT (SELECT ROW(count(*), sum(version))::text FROM visible WHERE is_temporary),
        (SELECT ROW(count(*), sum(version))::text FROM visible WHERE NOT is_temporary),
        ARRAY(SELECT relname::text FROM relation WHERE relnamespace = pg_my_temp_schema()),
        ARRAY(SELECT ARRAY[oid::bigint, xmin::text::bigint] FROM relation
              WHERE relnamespace <> pg_my_temp_schema() AND relnamespace NOT IN (TABLE ignored))
    INTO temporary, permanent, temporary_names, relations;
END $$;

-- name: refilled_relations
-- Those of some relations that this transaction has emptied or refreshed, as the fields of a Refilled.
-- Parameter: their OIDs. A relation that it has not locked was changed by another transaction.
SELECT oid::bigint, (SELECT nspname FROM pg_namespace WHERE oid = relnamespace), relname, relkind = 'm', relispopulated
FROM pg_class
WHERE oid = ANY (%s::oid[])
    AND relkind IN ('r', 'm')
    AND oid IN (
        SELECT relation
        FROM pg_lock_status()
        WHERE pid = pg_backend_pid() AND mode ~ '^(Access)?ExclusiveLock'
    )
ORDER BY oid;

-- name: uses_temporary
-- Whether the transaction has used one of its session's temporary relations.
SELECT EXISTS (
    SELECT FROM pg_lock_status() l
    JOIN pg_class c ON c.oid = l.relation
    WHERE l.pid = pg_backend_pid() AND c.relnamespace = pg_my_temp_schema()
);
