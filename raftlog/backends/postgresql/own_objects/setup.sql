-- name: mispredicted_function
-- Fails a statement whose result is not the predicted one (apply/batching_cursor.py).
CREATE OR REPLACE FUNCTION raftlog.mispredicted()
RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION 'an entry may conflict, so raftlog applies this batch again, one statement at a time';
END $$;

-- name: functions_digest
-- A digest of the functions that exist, and the schema's comment.
SELECT
    encode(
        sha256(textsend(string_agg(concat(proname, prosrc, proconfig), '' ORDER BY proname, prosrc))),
        'hex'
    ),
    obj_description('raftlog'::regnamespace, 'pg_namespace')
FROM pg_proc
WHERE pronamespace = 'raftlog'::regnamespace;

-- name: suspend_event_triggers
-- The statements that follow run on one host only, so a project's event trigger must neither record nor refuse them.
SELECT set_config('session_replication_role', 'replica', true)
WHERE EXISTS (SELECT FROM pg_event_trigger) AND has_parameter_privilege('session_replication_role', 'SET');

-- name: is_new_database
-- Whether raftlog is being set up in this database, which is then new or being adopted.
SELECT to_regnamespace('raftlog') IS NULL OR to_regclass('raftlog_tables') IS NULL;

-- name: store_fragments_uncompressed
-- Compressing fragments would take longer than applying them. ALTER TABLE waits for all readers, so it runs only once.
DO $$ BEGIN
    IF (SELECT attstorage FROM pg_attribute WHERE attrelid = 'raftlog_fragments'::regclass AND attname = 'data') <> 'e'
    THEN
        ALTER TABLE raftlog_fragments ALTER data SET STORAGE EXTERNAL;
    END IF;
END $$;

-- name: grants
-- Any role may run transactions through raftlog, and needs these. None lets it do more than its privileges allow.
-- The other functions and tables are for the node, and for raftlog's SECURITY DEFINER functions.
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA raftlog FROM PUBLIC;
GRANT USAGE ON SCHEMA raftlog TO PUBLIC;
GRANT EXECUTE ON FUNCTION
    raftlog.add, raftlog.flush, raftlog.capture_row, raftlog.capture_truncate, raftlog.no_op, raftlog.row_text,
    raftlog.install,
    raftlog.pg_notify, raftlog.rewritten, raftlog.catalog_counts, raftlog.catalog_state,
    raftlog.inventory, raftlog.definitions, raftlog.is_written_here, raftlog.privileges,
    raftlog.scope, raftlog.own_locks, raftlog.table_states, raftlog.unreplicable_objects,
    raftlog.await_applied, raftlog.schema_version, raftlog.transaction_effects, raftlog.mark, raftlog.await_release,
    raftlog.require_open, raftlog.admit, raftlog.probe
TO PUBLIC;

-- name: metadata_grant
-- The other columns have the results of commands, which may be confidential.
GRANT SELECT (tableoid, id, applied_index, cluster_id, versions, feature_version) ON raftlog_appliedindex TO PUBLIC;

-- name: project_schema
-- The schema that has raftlog's tables or, before they exist, the one that will have them.
coalesce(
    (
        SELECT n.nspname
        FROM pg_class c
        JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relname = 'raftlog_appliedindex' AND c.relkind = 'r'
        ORDER BY n.nspname LIKE 'raftlog\_%', c.oid
        LIMIT 1
    ),
    current_schema(),
    'public'
)

-- name: idle_timeout
-- In seconds.
extract(epoch FROM current_setting('idle_session_timeout')::interval)::float

-- name: describe_session
-- Returns the raw parts of a SessionInfo. Each new connection runs this with empty caches, where every join, sort and
-- operator costs a tenth of a millisecond or more, so setup.py does the rest.
SELECT
    ARRAY(SELECT relnamespace::regnamespace::text FROM pg_class WHERE relname = 'raftlog_appliedindex' AND relkind = 'r'),
    (SELECT oid FROM pg_database WHERE datname = current_database()),
    timestamptz_send(pg_postmaster_start_time()),
    pg_backend_pid(),
    current_setting('idle_session_timeout');
