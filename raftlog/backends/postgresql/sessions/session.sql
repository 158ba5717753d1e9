-- name: session_state
-- Whether the session has used temporary objects, has an advisory lock, and has other objects that cannot be copied.
-- The cursor of an iterator() does not count, because only the Python object that has declared it fetches from it.
SELECT
    pg_my_temp_schema() <> 0,
    EXISTS (SELECT FROM pg_lock_status() WHERE pid = pg_backend_pid() AND locktype = 'advisory'),
    EXISTS (
        SELECT FROM pg_depend
        WHERE (refclassid, refobjid) = ('pg_namespace'::regclass, pg_my_temp_schema())
        UNION ALL
        SELECT FROM pg_prepared_statements
        WHERE from_sql
        UNION ALL
        SELECT FROM pg_cursors
        WHERE is_holdable AND name !~ '^_django_curs_'
    );

-- name: discard_outdated_sequences
-- Drops the values of sequences that the session has cached in another epoch. A template for str.format().
-- Behind a pooler, any session may run the next transaction, so each must remember its own epoch.
DO $$ BEGIN
    IF current_setting('raftlog.epoch', true) IS DISTINCT FROM '{epoch}' THEN
        DISCARD SEQUENCES;
        SET raftlog.epoch = {epoch};
    END IF;
END $$;

-- name: suspend_idle_timeout
-- Switches idle_session_timeout off, and returns the value with which SET restores it.
SELECT CASE source WHEN 'session' THEN setting ELSE 'DEFAULT' END
FROM pg_settings
WHERE name = 'idle_session_timeout';
SET idle_session_timeout = 0;
