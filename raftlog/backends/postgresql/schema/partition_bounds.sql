-- name: stored_bounds
-- A table's FOR VALUES clause, or NULL if it is not a partition. `name` is a literal with the table's name in SQL.
-- The session's own formats could round a number, or abbreviate a time zone ambiguously.
SAVEPOINT raftlog_bounds;
SET LOCAL datestyle = ISO;
SET LOCAL extra_float_digits = 3;
SELECT pg_get_expr(relpartbound, oid) FROM pg_class WHERE oid = to_regclass({name});
ROLLBACK TO raftlog_bounds;
RELEASE raftlog_bounds;
