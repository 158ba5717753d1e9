-- name: lock_usage
-- Returns the fields of a LockUsage. The project's objects have OIDs from 16384.
WITH schemas AS (
    SELECT oid, nspowner FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$|raftlog$|raftlog_replaced_)'
),
relations AS (
    SELECT relkind, reltoastrelid FROM pg_class WHERE relnamespace IN (SELECT oid FROM schemas)
),
extensions AS (
    SELECT oid, extrelocatable FROM pg_extension WHERE extnamespace IN (SELECT oid FROM schemas)
),
-- Whether the role is unlikely to be allowed to rename the schemas, so that a restore empties them instead.
method AS (
    SELECT NOT rolsuper AND (
        EXISTS (TABLE extensions) OR EXISTS (SELECT FROM schemas WHERE NOT pg_has_role(nspowner, 'USAGE'))
    ) AS keeps_schemas
    FROM pg_roles
    WHERE rolname = current_user
),
-- What the transaction has to drop itself, because it cannot be moved aside.
dropped AS (
    SELECT classid, objid
    FROM pg_depend, method
    WHERE NOT keeps_schemas
        AND refclassid = 'pg_extension'::regclass
        AND refobjid IN (SELECT oid FROM extensions WHERE NOT extrelocatable)
    UNION ALL
    SELECT classid, objid
    FROM pg_depend, method
    WHERE keeps_schemas
        AND refclassid = 'pg_namespace'::regclass
        AND refobjid IN (SELECT oid FROM schemas)
        AND classid <> 'pg_class'::regclass
        AND objid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')
)
SELECT
    -- Each new relation, with its TOAST table and that table's index.
    (SELECT count(*) + 2 * count(*) FILTER (WHERE reltoastrelid <> 0) FROM relations)
    -- Each new object that another depends on: a key's index on its constraint, and an array type on its element type.
    + (SELECT count(*) FROM pg_constraint WHERE contype IN ('p', 'u', 'x', 'f') AND connamespace IN (SELECT oid FROM schemas))
    + (SELECT count(*) FROM pg_type WHERE typarray <> 0 AND typnamespace IN (SELECT oid FROM schemas))
    + (
        SELECT count(*)
        FROM pg_proc
        WHERE pronamespace IN (SELECT oid FROM schemas)
            AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_proc'::regclass)
    )
    -- Each old table and view. Moving a table also locks its sequences.
    + (SELECT count(*) FROM relations, method WHERE relkind IN ('r', 'p', 'v', 'm', 'f') OR keeps_schemas AND relkind = 'S')
    -- Checks that call a function may be dropped while the rows are loaded (rule: repeated checks).
    + (SELECT count(*) FROM pg_depend WHERE classid = 'pg_constraint'::regclass AND refclassid = 'pg_proc'::regclass)
    + (SELECT count(*) FROM dropped)
    + (SELECT count(*) FROM pg_depend WHERE (refclassid, refobjid) IN (TABLE dropped))
    + (SELECT 2 * count(*) FROM schemas)
    -- Dropping raftlog's own tables, and the catalogs.
    + 100,
    current_setting('max_locks_per_transaction')::int,
    (
        SELECT sum(setting::int)::int
        FROM pg_settings
        WHERE name IN (
            'max_connections', 'max_prepared_transactions', 'autovacuum_max_workers', 'max_worker_processes',
            'max_wal_senders'
        )
    ),
    current_setting('server_version_num')::int;
