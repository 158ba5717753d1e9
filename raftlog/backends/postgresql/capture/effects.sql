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

-- name: transaction_effects
-- Both results are JSON or NULL. `sequences` is SequencePositions.positions. `counts` has the rows of each kind by the
-- OID of their table, or null for a table that may have been truncated or dropped, because that resets its counts.
CREATE OR REPLACE FUNCTION raftlog.transaction_effects(OUT sequences text, OUT counts text)
{{ options }} AS $$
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
        )
    INTO sequences, counts;
END $$;
