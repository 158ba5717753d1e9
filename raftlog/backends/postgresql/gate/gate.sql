-- The objects with which the primary admits and ends transactions. gate.py describes the gate and the markers.

-- name: open_epoch
-- The epoch whose gate is open, or 0.
coalesce(pg_sequence_last_value('raftlog.open_epoch'), 0)

-- name: is_unprepared_lost
-- Like raftlog.is_unprepared_lost(). That call is avoided if possible, because a function with settings is slow.
(coalesce(pg_sequence_last_value('raftlog.unprepared'), 0) <> 0 AND raftlog.is_unprepared_lost())

-- name: can_prepare
-- To finish a prepared transaction, the node must be able to act as the role that has logged in.
(current_setting('max_prepared_transactions') <> '0' AND pg_has_role(current_user, session_user, 'USAGE'))

-- name: markers_table
-- A row for each transaction whose entry is proposed, or has been committed without its apply metadata.
CREATE TABLE IF NOT EXISTS raftlog.markers (gid text PRIMARY KEY);

-- name: unprepared_sequence
-- This and the next three sequences serve as variables that ignore snapshots and rollbacks.
-- The xid of the last transaction that has inserted a marker without being prepared, or 0.
CREATE SEQUENCE IF NOT EXISTS raftlog.unprepared MINVALUE 0;

-- name: released_sequence
-- The hash of the gid of the unprepared transaction that may commit now.
CREATE SEQUENCE IF NOT EXISTS raftlog.released MINVALUE -9223372036854775808;

-- name: schema_xid_sequence
-- The xid of the last change to the schema.
CREATE SEQUENCE IF NOT EXISTS raftlog.schema_xid;

-- name: open_epoch_sequence
-- The epoch whose gate is open, or 0 once the node has begun to close it.
CREATE SEQUENCE IF NOT EXISTS raftlog.open_epoch MINVALUE 0;

-- name: require_open_function
-- Fails unless this server is the primary of the epoch. A test database has the epoch 0, and no gate.
CREATE OR REPLACE FUNCTION raftlog.require_open(epoch bigint)
RETURNS void
{{ options }} AS $$
BEGIN
    IF epoch <> 0 AND (epoch <> {{ open_epoch }} OR to_regclass('raftlog.gate_' || epoch) IS NULL) THEN
        RAISE EXCEPTION USING ERRCODE = '{{ behind }}', MESSAGE = format('it is not the primary of epoch %s', epoch);
    END IF;
END $$;

-- name: schema_version_function
-- Names the schema that the caller's snapshot shows. NULL: a newer one has been committed, or is about to be.
CREATE OR REPLACE FUNCTION raftlog.schema_version()
RETURNS bigint STABLE
{{ options }} AS $$
DECLARE
    changed_by bigint := pg_sequence_last_value('raftlog.schema_xid');
BEGIN
    RETURN CASE WHEN pg_visible_in_snapshot(changed_by::text::xid8, pg_current_snapshot()) THEN changed_by END;
END $$;

-- name: is_unprepared_lost_function
-- Whether an unprepared transaction has lost its session, and so its locks, while its entry may still commit.
CREATE OR REPLACE FUNCTION raftlog.is_unprepared_lost()
RETURNS boolean
{{ options }} AS $$
DECLARE
    last bigint := coalesce(pg_sequence_last_value('raftlog.unprepared'), 0);
BEGIN
    IF last = 0 THEN
        RETURN false;
    END IF;
    BEGIN
        RETURN pg_xact_status(last::text::xid8) IS NOT DISTINCT FROM 'aborted';
    EXCEPTION WHEN invalid_parameter_value THEN
        -- A crash has lost the xid.
        RETURN true;
    END;
END $$;

-- name: is_writer_function
-- Whether the session has written to one of the project's tables, or may change its schema. Truncating a table
-- resets its counts, and the role that has logged in can always return from SET SESSION AUTHORIZATION.
CREATE OR REPLACE FUNCTION raftlog.is_writer()
RETURNS boolean
{{ options }} AS $$
DECLARE
    roles oid[] := ARRAY(SELECT r.oid FROM pg_roles r, pg_stat_get_activity(pg_backend_pid()) AS login
                         WHERE pg_has_role(login.usesysid, r.oid, 'MEMBER'));
BEGIN
    RETURN EXISTS (
        SELECT FROM pg_class c
        WHERE c.oid >= 16384 AND relkind = 'r' AND relpersistence = 'p' AND relnamespace <> 'raftlog'::regnamespace
            AND (pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_xact_tuples_updated(c.oid)
                    + pg_stat_get_xact_tuples_deleted(c.oid) > 0
                OR EXISTS (SELECT FROM unnest(roles) AS role WHERE has_table_privilege(role, c.oid, 'TRUNCATE')))
    ) OR EXISTS (
        SELECT FROM pg_namespace n, unnest(roles) AS role
        WHERE nspname !~ '^pg_' AND (has_schema_privilege(role, n.oid, 'CREATE')
                                     OR has_database_privilege(role, current_database(), 'CREATE')));
END $$;

-- name: mark_function
-- Inserts the marker of the calling transaction, and takes the lock that awaiting_end() waits for.
-- A marker without an entry would hold up snapshots and backups, so a role that can only read gets none.
CREATE OR REPLACE FUNCTION raftlog.mark(gid text, is_prepared boolean)
RETURNS void
{{ options }} AS $$
BEGIN
    IF session_user <> current_user AND NOT raftlog.is_writer() THEN
        RAISE insufficient_privilege USING MESSAGE = format(
            'permission denied to commit changes as role %s, which has written no rows and may not change the '
            'schema. Use a role that may', session_user);
    END IF;
    IF NOT is_prepared THEN
        PERFORM pg_advisory_xact_lock({{ unprepared_lock }});
    END IF;
    IF {{ open_epoch }} = 0 THEN
        RAISE EXCEPTION USING ERRCODE = '{{ behind }}', MESSAGE = 'this server is no longer the primary';
    END IF;
    IF {{ is_unprepared_lost }} THEN
        RAISE EXCEPTION USING ERRCODE = '{{ behind }}', MESSAGE = 'another session was lost during its commit';
    END IF;
    PERFORM pg_advisory_xact_lock({{ lock_class }}, hashtext(gid));
    INSERT INTO raftlog.markers VALUES (gid);
    IF NOT is_prepared THEN
        PERFORM setval('raftlog.unprepared', pg_current_xact_id()::text::bigint);
    END IF;
END $$;

-- name: admit_function
-- Locks the gate for a single write, and checks what its message assumes (execution/single_write.py).
CREATE OR REPLACE FUNCTION raftlog.admit(epoch bigint, schema_version bigint)
RETURNS void
{{ options }} AS $$
BEGIN
    EXECUTE 'LOCK raftlog.gate_' || epoch || ' IN ACCESS SHARE MODE';
    IF epoch <> {{ open_epoch }} OR schema_version IS DISTINCT FROM pg_sequence_last_value('raftlog.schema_xid')
        OR {{ is_unprepared_lost }} OR NOT {{ can_prepare }}
    THEN
        RAISE EXCEPTION USING ERRCODE = '{{ behind }}',
            MESSAGE = 'raftlog restarts this statement, because the schema or the primary has changed';
    END IF;
END $$;

-- name: await_release_function
-- Holds an unprepared transaction until the node has applied its entry.
CREATE OR REPLACE FUNCTION raftlog.await_release(gid text, seconds float)
RETURNS void
{{ options }} AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + seconds * interval '1 s';
BEGIN
    WHILE pg_sequence_last_value('raftlog.released') IS DISTINCT FROM hashtextextended(gid, 0) LOOP
        IF clock_timestamp() > deadline THEN
            RAISE query_canceled USING MESSAGE = 'the entry of this transaction was not applied in time';
        END IF;
        PERFORM pg_sleep(0.001);
    END LOOP;
END $$;

-- name: await_applied_function
-- Waits briefly until this server has applied an entry, and describes its state. A template for str.format().
-- A session keeps the function's plans, which must still suit the metadata table after that has grown.
CREATE OR REPLACE FUNCTION raftlog.await_applied(
    read_index bigint, OUT applied bigint, OUT schema_version bigint, OUT can_prepare boolean
)
{{ options }} SET enable_seqscan = off AS $$
BEGIN
    FOR attempt IN 1..200 LOOP
        SELECT applied_index INTO applied FROM {project_schema}.raftlog_appliedindex {{ current_row }};
        IF applied >= read_index AND NOT {{ is_unprepared_lost }} THEN
            schema_version := raftlog.schema_version();
            can_prepare := {{ can_prepare }};
            RETURN;
        END IF;
        PERFORM pg_sleep(0.001);
    END LOOP;
    RAISE EXCEPTION USING ERRCODE = '{{ behind }}',
        MESSAGE = format('it is behind entry %s, or needs a new epoch', read_index);
END $$;

-- name: is_here
-- The condition that a lock belongs to this database.
database = (SELECT oid FROM pg_database WHERE datname = current_database())

-- name: is_gate
-- The condition that a relation is a gate. There are several if an old one could not be dropped.
relnamespace = to_regnamespace('raftlog')
AND relname ~ '^gate_[0-9]+$'

-- name: gates
SELECT oid::regclass::text
FROM pg_class
WHERE {{ is_gate }};

-- name: gate_holders
-- The sessions that have an open transaction of raftlog's.
SELECT DISTINCT pid
FROM pg_locks
WHERE {{ is_here }}
    AND granted
    AND pid IS NOT NULL
    AND relation IN (SELECT oid FROM pg_class WHERE {{ is_gate }});

-- name: is_held
-- Whether an open or a prepared transaction has locked a gate. Parameter: the name of that gate.
SELECT EXISTS (SELECT FROM pg_locks WHERE {{ is_here }} AND granted AND relation = to_regclass(%s));

-- name: advisory_lock_holders
-- The sessions that hold one of the project's advisory locks.
SELECT DISTINCT pid
FROM pg_locks
WHERE {{ is_here }}
    AND granted
    AND pid IS NOT NULL
    AND locktype = 'advisory'
    AND classid <> {{ lock_class }};

-- name: is_own_prepared
-- The condition that a prepared transaction is one of raftlog's. raftlog prepares none that the node could not finish,
-- but any role may choose such a name.
database = current_database()
AND gid ~ '^raftlog-'
AND pg_has_role(owner, 'MEMBER')

-- name: prepared_transactions
SELECT gid
FROM pg_prepared_xacts
WHERE {{ is_own_prepared }};

-- name: abandoned_transactions
-- Those whose session has ended, or that are too old. Parameter: the age in seconds.
-- A gid has the pid of its session, or 0 behind a pooler.
SELECT gid
FROM pg_prepared_xacts
WHERE {{ is_own_prepared }}
    AND (
        prepared < now() - %s * interval '1 s'
        OR split_part(gid, '-', 2) NOT IN (
            SELECT pid::text
            FROM pg_stat_activity
            UNION
            SELECT '0'
        )
    );

-- name: own_tables
-- Whether the table of markers exists, and the name of the table with the apply metadata.
SELECT
    to_regclass('raftlog.markers') IS NOT NULL,
    (
        SELECT format('%s.%I', relnamespace::regnamespace, relname)
        FROM pg_class
        WHERE relname = 'raftlog_appliedindex' AND relkind = 'r'
        ORDER BY oid
        LIMIT 1
    );

-- name: is_open
-- Whether transactions can begin and commit. Parameters: the name of a gate, and its epoch.
SELECT to_regclass(%s) IS NOT NULL AND {{ open_epoch }} = %s AND NOT raftlog.is_unprepared_lost();

-- name: unfinished_commits
-- The commits that keep readers out: those with a visible marker, and prepared changes to the schema.
SELECT gid
FROM raftlog.markers
UNION
SELECT virtualtransaction
FROM pg_locks
WHERE {{ is_here }}
    AND pid IS NULL
    AND mode = 'AccessExclusiveLock';
