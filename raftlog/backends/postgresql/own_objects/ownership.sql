-- name: change_owners
-- Returns the statements that give raftlog's tables to the project's role, and its functions to the node's.
-- The project reads the tables in its own schema, and their owner is part of a snapshot. The functions must have the
-- node's privileges, even if they were created before it had its own role.
SELECT format('ALTER TABLE %%s OWNER TO %%I', oid::regclass, %(project_role)s::text)
FROM pg_class
WHERE relname IN ({{ own_table_names }})
    AND relkind = 'r'
    AND pg_get_userbyid(relowner) = session_user
    AND session_user <> %(project_role)s
UNION ALL
SELECT format('ALTER FUNCTION %%s OWNER TO SESSION_USER', oid::regprocedure)
FROM pg_proc
WHERE pronamespace = 'raftlog'::regnamespace
    AND pg_get_userbyid(proowner) <> session_user;
