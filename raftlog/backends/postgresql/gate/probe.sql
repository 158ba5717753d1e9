-- name: probed_sequence
-- Exists only so that a probe has something to write.
CREATE SEQUENCE IF NOT EXISTS raftlog.probed;

-- name: probe_function
-- Fails unless this server has what a commit needs. A template for str.format().
CREATE OR REPLACE FUNCTION raftlog.probe(lock_key int, min_index bigint)
RETURNS void
{{ options }} SET work_mem = '64kB' SET temp_tablespaces = '' AS $$
DECLARE
    max_prepared int := current_setting('max_prepared_transactions');
    tablespace name;
BEGIN
    -- A session whose commit hangs outlives its client. This keeps a node's probes from using up the connections.
    SET LOCAL lock_timeout = '1s';
    PERFORM pg_advisory_xact_lock({{ lock_class }}, lock_key);

    IF (SELECT applied_index FROM {project_schema}.raftlog_appliedindex {{ current_row }}) < min_index THEN
        RAISE EXCEPTION USING ERRCODE = '{{ behind }}', MESSAGE = format('it has not applied entry %s', min_index);
    END IF;

    -- They are counted, because a probe that prepared one could be interrupted before it has rolled that back.
    IF max_prepared > 0 AND (SELECT count(*) FROM pg_prepared_xacts) >= max_prepared THEN
        RAISE out_of_memory USING MESSAGE = format('all %s of max_prepared_transactions are in use', max_prepared);
    END IF;

    -- PostgreSQL does not report free space, but this series exceeds work_mem, and so needs a temporary file of 28 kB.
    IF current_setting('log_temp_files') <> '-1' THEN
        BEGIN
            SET LOCAL log_temp_files = -1;
        EXCEPTION WHEN insufficient_privilege THEN
        END;
    END IF;
    FOR tablespace IN
        SELECT '' UNION ALL SELECT quote_ident(spcname) FROM pg_tablespace t
        WHERE spcname !~ '^pg_' AND has_tablespace_privilege(t.oid, 'CREATE')
            AND EXISTS (SELECT FROM pg_class WHERE reltablespace = t.oid)
    LOOP
        PERFORM set_config('temp_tablespaces', tablespace, true);
        BEGIN
            PERFORM count(*) FROM generate_series(1, 2000);
        EXCEPTION WHEN configuration_limit_exceeded THEN
            -- temp_file_limit does not restrict tables.
        END;
    END LOOP;

    -- A commit waits for the disk and for synchronous standbys only if its transaction has written something.
    PERFORM setval('raftlog.probed', 1);
END $$;
