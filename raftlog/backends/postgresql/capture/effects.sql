-- name: may_report_sequence
-- Whether the caller may learn a sequence's position.
-- A failed nextval() locks its sequence too, which must not reveal the position to a role that may not read it. A role
-- without privileges can still use a sequence through an identity column or a SECURITY DEFINER function.
CREATE OR REPLACE FUNCTION raftlog.may_report_sequence(id regclass, is_called boolean)
RETURNS boolean
{{ options }} AS $$
BEGIN
    RETURN NOT is_called OR has_sequence_privilege(session_user, id, 'USAGE, SELECT, UPDATE')
        OR currval(id) IS NOT NULL;
EXCEPTION WHEN object_not_in_prerequisite_state THEN
    -- This session has never taken a value.
    RETURN false;
END $$;

-- name: lacks_capture
-- The condition that pg_class c is a table of the project without all of raftlog's triggers.
c.relkind = 'r'
AND c.relpersistence <> 't'
AND c.relnamespace <> 'raftlog'::regnamespace
AND (SELECT count(*) FROM pg_trigger WHERE tgrelid = c.oid AND tgname IN ({{ own_trigger_names }}) AND tgenabled = 'A') < 4

-- name: is_uncaptured_write
-- The condition that the transaction, which has locked such a table c, may have changed its rows.
--
-- An exclusive lock resets the counts, and may stand for a TRUNCATE. It is harmless on raftlog's own tables, because
-- other checks cover those, and on an extension's, whose script every host runs. So is an extension's unlogged table,
-- and the one in which pg_repack notes the changes to a table that it is rebuilding on this server.
(
    is_exclusive AND c.relname NOT IN ({{ own_table_names }})
    OR pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_xact_tuples_updated(c.oid)
        + pg_stat_get_xact_tuples_deleted(c.oid) > 0
)
AND NOT (
    (is_exclusive OR c.relpersistence = 'u')
    AND EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
)
AND c.oid::regclass::text !~ '^repack\.log_[0-9]+$'

-- name: transaction_effects
-- Both results are JSON or NULL. `sequences` is SequencePositions.positions. `counts` has the rows of each kind by the
-- OID of their table, or null for a table that may have been truncated or dropped, because that resets its counts.
CREATE OR REPLACE FUNCTION raftlog.transaction_effects(OUT sequences text, OUT counts text)
{{ options }} AS $$
DECLARE
    without_capture oid[];
    exclusive oid[];
    uncaptured text;
BEGIN
    WITH locked AS MATERIALIZED (
        SELECT relation, bool_or(mode = 'AccessExclusiveLock') AS is_exclusive
        FROM pg_lock_status()
        WHERE pid = pg_backend_pid()
            AND locktype = 'relation'
            AND mode <> 'AccessShareLock'
            AND relation >= 16384
        GROUP BY relation
    ),
    used AS MATERIALIZED (
        SELECT c.oid, format('%s.%I', c.relnamespace::regnamespace, c.relname) AS name
        FROM locked
        JOIN pg_class c ON c.oid = relation
        WHERE c.relkind = 'S' AND c.relpersistence <> 't' AND c.relnamespace <> 'raftlog'::regnamespace
    )
    SELECT
        (
            SELECT json_agg(json_build_array(name, p.last, p.is_called))
            FROM used, raftlog.position_of(used.oid) AS p
            WHERE session_user = current_user OR raftlog.may_report_sequence(used.oid, p.is_called)
        ),
        (
            SELECT json_object_agg(
                relation,
                CASE WHEN NOT is_exclusive THEN json_build_object(
                    'I', pg_stat_get_xact_tuples_inserted(relation),
                    'U', pg_stat_get_xact_tuples_updated(relation),
                    'D', pg_stat_get_xact_tuples_deleted(relation)
                ) END
            )
            FROM locked
        ),
        ARRAY(
            SELECT relation
            FROM locked
            -- Without OFFSET 0, the planner could scan all of pg_class.
            WHERE EXISTS (SELECT FROM pg_class c WHERE c.oid = relation AND {{ lacks_capture }} OFFSET 0)
        ),
        ARRAY(SELECT relation FROM locked WHERE is_exclusive)
    INTO sequences, counts, without_capture, exclusive;

    -- A new session plans this query only if it is needed.
    IF cardinality(without_capture) > 0 THEN
        SELECT min(c.oid::regclass::text) INTO uncaptured
        FROM pg_class c, LATERAL (SELECT c.oid = ANY (exclusive)) AS lock (is_exclusive)
        WHERE c.oid = ANY (without_capture) AND {{ is_uncaptured_write }};
    END IF;
    IF uncaptured IS NOT NULL THEN
        RAISE EXCEPTION USING ERRCODE = '{{ not_capturing }}', MESSAGE = format(
            'the transaction was rolled back, because it has written to table %s, which raftlog does not replicate. '
            'If another program has created that table, drop it there and create it through Django. If it belongs to '
            'an extension, run CREATE EXTENSION IF NOT EXISTS through Django', uncaptured);
    END IF;
END $$;
