-- name: add
-- Reports one change, after any rows that are buffered, and returns false. `change` has the kind, the number and the
-- path of a Change (stack.py), separated by spaces. Only rows have a path.
-- The message is in UTF-8, because the session's own encoding may lack some of the rows' characters.
CREATE OR REPLACE FUNCTION raftlog.add(change text, content text DEFAULT '', payload text DEFAULT '')
RETURNS boolean
LANGUAGE plpgsql SET client_encoding = 'UTF8' AS $$
DECLARE
    top text := coalesce(current_setting('raftlog.capture', true), '');
    new_top text;
BEGIN
    IF top = '' THEN
        RAISE EXCEPTION USING ERRCODE = '{{ not_capturing }}', MESSAGE = format(
            'table %s is replicated by raftlog: write to it through Django, with the raftlog backend, and not after '
            'a RESET ALL in stored code', split_part(change, ' ', 2)::oid::regclass);
    ELSIF top = 'off' THEN
        RETURN false;
    ELSIF strpos(top, {{ separator }}) > 0 THEN
        top := raftlog.flush();
    END IF;
    new_top := concat_ws(':', split_part(top, ':', 1)::bigint + 1,
                         hashtextextended(concat(top, change, content, payload), 0));
    RAISE INFO USING ERRCODE = '{{ captured }}', MESSAGE = concat_ws(' ', top, new_top, change),
        DETAIL = content, HINT = payload;
    RETURN set_config('raftlog.capture', new_top, true) IS NULL
        OR set_config('raftlog.last_change', change, true) IS NULL;
END $$;

-- name: flush
-- Reports the buffered rows as one change, and returns the top of the stack.
CREATE OR REPLACE FUNCTION raftlog.flush()
RETURNS text
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    state text := current_setting('raftlog.capture');
    top text := split_part(state, {{ separator }}, 1);
BEGIN
    IF top = state THEN
        RETURN top;
    END IF;
    top := set_config('raftlog.capture', top, true);
    PERFORM raftlog.add(current_setting('raftlog.last_change'), right(state, -length(top) - 1));
    RETURN current_setting('raftlog.capture');
END $$;

-- name: capture_row
-- The WHEN clause, which is always false. It stops a statement that exceeds `raftlog.rows_left`, so that it can be
-- restarted. The row is buffered if the last change that was reported is of the same kind, table and search path.
CREATE OR REPLACE FUNCTION raftlog.capture_row(
    kind text, relation oid, before anyelement, after anyelement, path name[]
) RETURNS boolean
LANGUAGE plpgsql {{ canonical_text }} SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    rows_left text := current_setting('raftlog.rows_left', true);
    state text := current_setting('raftlog.capture', true);
    change text := concat_ws(' ', kind, relation, path);
    images text := CASE WHEN kind = 'I' THEN after::text WHEN kind = 'D' THEN before::text
                        ELSE before::text || {{ separator }} || after::text END;
BEGIN
    IF rows_left = '0' THEN
        RAISE EXCEPTION USING ERRCODE = '{{ many_rows }}', MESSAGE = 'raftlog restarts this statement, which is large';
    ELSIF rows_left NOT IN ('', 'schema') THEN
        rows_left := set_config('raftlog.rows_left', (rows_left::int - 1)::text, true);
    END IF;
    IF change = current_setting('raftlog.last_change', true) AND state NOT IN ('', '{{ empty }}') THEN
        state := set_config('raftlog.capture', state || {{ separator }} || images, true);
        RETURN octet_length(state) > {{ buffer_bytes }} AND raftlog.flush() IS NULL;
    END IF;
    RETURN raftlog.add(change, images);
END $$;

-- name: no_op
-- A trigger must have a function, although this one is never called.
CREATE OR REPLACE FUNCTION raftlog.no_op()
RETURNS trigger
LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';

-- name: capture_truncate
-- It keeps the caller's search_path, because planning its query reads the functions in the table's indexes.
CREATE OR REPLACE FUNCTION raftlog.capture_truncate()
RETURNS trigger
LANGUAGE plpgsql AS $$
BEGIN
    IF 'off' IN (current_setting('raftlog.capture', true), current_setting('raftlog.rows_left', true)) THEN
        RETURN NULL;
    END IF;
    PERFORM raftlog.add(concat('T ', TG_RELID));
    IF current_setting('raftlog.rows_left', true) = 'schema' THEN
        RETURN NULL;
    END IF;
    EXECUTE format('SELECT count(raftlog.capture_row(''D'', $1, t.*, t.*, NULL)) FROM ONLY %s AS t', TG_RELID::regclass)
    USING TG_RELID;
    RETURN NULL;
END $$;

-- name: row_text
-- The text of a value such as a regclass depends on the search_path, and apply runs under that of the origin.
CREATE OR REPLACE FUNCTION raftlog.row_text(value anyelement)
RETURNS text
LANGUAGE plpgsql STABLE
SET search_path = pg_catalog, pg_temp AS 'BEGIN RETURN value::text; END';

-- name: install
-- Called after each schema statement, which may have created a table, or disabled or dropped raftlog's triggers.
-- `added` are the tables that are replicated from now on. It is NULL in a new or adopted database, where all are.
-- Only the relations in `scope` are examined, unless that is NULL.
--
-- A project's own triggers and rules must fire only where a transaction runs. So ENABLE ALWAYS becomes ENABLE, and
-- ENABLE REPLICA becomes DISABLE. Those that another program has created, such as pg_repack, are left alone.
CREATE OR REPLACE FUNCTION raftlog.install(added regclass[], scope oid[] DEFAULT NULL)
RETURNS void
LANGUAGE plpgsql {{ by_index }} AS $$
DECLARE
    relations CONSTANT oid[] := coalesce(scope, ARRAY(SELECT oid FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'f')));
    row_trigger CONSTANT text := $trigger$
        CREATE OR REPLACE TRIGGER %I AFTER %s ON %s FOR EACH ROW
        WHEN (CASE WHEN 'off' IN (current_setting('raftlog.capture', true), current_setting('raftlog.rows_left', true))
              THEN false ELSE raftlog.capture_row(%s, current_schemas(false)) END)
        EXECUTE FUNCTION raftlog.no_op()$trigger$;
    truncate_trigger CONSTANT text :=
        'CREATE OR REPLACE TRIGGER %I BEFORE TRUNCATE ON %s EXECUTE FUNCTION raftlog.capture_truncate()';
    own_functions CONSTANT oid[] := ARRAY['raftlog.no_op'::regproc, 'raftlog.capture_truncate'::regproc];
    found_one record;
BEGIN
    -- A renamed trigger would capture each row a second time.
    FOR found_one IN
        SELECT tgrelid::regclass AS relation, tgname AS name FROM pg_trigger
        WHERE tgrelid = ANY (relations) AND tgfoid = ANY (own_functions) AND tgname NOT IN ({{ own_trigger_names }})
    LOOP
        EXECUTE format('DROP TRIGGER %I ON %s', found_one.name, found_one.relation);
    END LOOP;

    -- Give each replicated table the triggers that it lacks.
    FOR found_one IN
        WITH incomplete AS MATERIALIZED (
            SELECT c.oid
            FROM pg_class c, LATERAL (SELECT * FROM pg_namespace WHERE oid = c.relnamespace OFFSET 0) AS n
            WHERE c.oid = ANY (relations) AND c.oid NOT IN (
                SELECT tgrelid FROM pg_trigger
                WHERE tgrelid = ANY (relations) AND tgenabled = 'A' AND tgfoid = ANY (own_functions)
                GROUP BY 1 HAVING count(*) = 4)
            AND c.oid >= 16384 AND {{ is_project_table }} AND (added IS NULL OR c.oid = ANY (added) OR {{ has_own_trigger }}))
        SELECT c.oid::regclass AS relation, needed.*
        FROM incomplete c, (VALUES
            ('raftlog_insert', 'INSERT', '''I'', NEW.tableoid, NEW, NEW'),
            ('raftlog_update', 'UPDATE', '''U'', NEW.tableoid, OLD, NEW'),
            ('raftlog_delete', 'DELETE', '''D'', OLD.tableoid, OLD, OLD'),
            ('raftlog_truncate', 'TRUNCATE', '')) AS needed (name, event, arguments)
        WHERE NOT EXISTS (
            SELECT FROM pg_trigger t
            WHERE t.tgrelid = c.oid AND t.tgname = needed.name AND t.tgenabled = 'A' AND t.tgfoid = ANY (own_functions))
    LOOP
        IF found_one.event = 'TRUNCATE' THEN
            EXECUTE format(truncate_trigger, found_one.name, found_one.relation);
        ELSE
            EXECUTE format(row_trigger, found_one.name, found_one.event, found_one.relation, found_one.arguments);
        END IF;
        EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I', found_one.relation, found_one.name);
    END LOOP;

    -- Keep the project's triggers and rules from firing where entries are applied.
    FOR found_one IN
        SELECT tgrelid::regclass AS relation, tgname AS name, tgenabled AS fires, 'TRIGGER' AS kind
        FROM pg_trigger
        WHERE tgrelid = ANY (relations) AND tgenabled IN ('A', 'R') AND NOT tgisinternal AND tgfoid <> ALL (own_functions)
            AND (added IS NULL OR raftlog.is_written_here(xmin))
        UNION ALL
        SELECT ev_class::regclass, rulename, ev_enabled, 'RULE'
        FROM pg_rewrite
        WHERE ev_class = ANY (relations) AND ev_enabled IN ('A', 'R') AND (added IS NULL OR raftlog.is_written_here(xmin))
    LOOP
        EXECUTE format('ALTER TABLE %s %s %s %I', found_one.relation,
                       CASE found_one.fires WHEN 'A' THEN 'ENABLE' ELSE 'DISABLE' END, found_one.kind, found_one.name);
    END LOOP;
END $$;
