-- name: begin_refill
-- Creates the table that receives the rows. A template for str.format(), with the view's name.
CREATE UNLOGGED TABLE raftlog.refill_rows (LIKE {view});

-- name: end_refill
-- Moves the rows into the view. A template for str.format(), with a literal that has the function's body.
-- The helper view is empty when its indexes are built, so only its refresh calls the function.
CREATE TABLE raftlog.refill_start (step int);
CREATE FUNCTION raftlog.refill_run() RETURNS int LANGUAGE sql AS {body};
CREATE FUNCTION raftlog.refill_call(step int) RETURNS int IMMUTABLE
LANGUAGE plpgsql AS 'BEGIN RETURN raftlog.refill_run(); END';
CREATE MATERIALIZED VIEW raftlog.refill AS TABLE raftlog.refill_start;
CREATE UNIQUE INDEX ON raftlog.refill (step);
CREATE INDEX ON raftlog.refill (raftlog.refill_call(step));
INSERT INTO raftlog.refill_start VALUES (1);
REFRESH MATERIALIZED VIEW CONCURRENTLY raftlog.refill;
DROP MATERIALIZED VIEW raftlog.refill;
DROP FUNCTION raftlog.refill_call, raftlog.refill_run;
DROP TABLE raftlog.refill_start, raftlog.refill_rows;

-- name: populated_views
-- The name of each of the project's materialized views that has rows, in SQL.
SELECT format('%I.%I', nspname, relname)
FROM pg_class c
JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind = 'm'
    AND relispopulated
    AND nspname !~ '^raftlog_replaced_'
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e'))
ORDER BY 1;
