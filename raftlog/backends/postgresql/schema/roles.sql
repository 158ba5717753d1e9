-- name: server_roles
-- Each role, whether it bypasses row security, and whether the node meets Need.MEMBERSHIP for it.
SELECT
    rolname::text,
    rolsuper OR rolbypassrls,
    pg_has_role(session_user, oid, 'USAGE')
        AND pg_has_role(
            session_user,
            oid,
            CASE WHEN current_setting('server_version_num')::int >= 160000 THEN 'SET' ELSE 'MEMBER' END
        )
FROM pg_roles;

-- name: required_by_schema
-- Returns the rows of a Requirements for the present schema. Parameter: the OIDs of relations to leave out.
-- pg_shdepend omits the roles that initdb creates, so owners are read from pg_class and pg_proc.
WITH of_extension AS (
    SELECT classid, objid
    FROM pg_depend
    WHERE deptype = 'e'
),
project_schema AS (
    SELECT oid
    FROM pg_namespace
    WHERE nspname !~ '^(pg_|information_schema$|raftlog$)'
),
relation AS (
    SELECT *
    FROM pg_class
    WHERE relkind IN ('r', 'p', 'v', 'm', 'S', 'f')
        AND relnamespace IN (TABLE project_schema)
        AND (tableoid, oid) NOT IN (TABLE of_extension)
        AND oid <> ALL (%s::oid[])
),
dependency AS (
    SELECT *
    FROM pg_shdepend
    WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
        AND refclassid = 'pg_authid'::regclass
        AND (classid, objid) NOT IN (TABLE of_extension)
        AND CASE classid
            WHEN 'pg_class'::regclass THEN objid IN (SELECT oid FROM relation)
            WHEN 'pg_namespace'::regclass THEN objid IN (TABLE project_schema)
            WHEN 'pg_extension'::regclass THEN false
            ELSE coalesce((pg_identify_object(classid, objid, 0)).schema, '') !~ '^(pg_|raftlog$)'
        END
),
required (need, role, reason) AS (
    SELECT 'role', pg_get_userbyid(refobjid), 'the schema refers to it'
    FROM dependency
    UNION ALL
    SELECT 'membership', pg_get_userbyid(relowner), 'it owns ' || relname
    FROM relation
    UNION ALL
    SELECT 'membership', pg_get_userbyid(proowner), 'it owns the function ' || proname
    FROM pg_proc
    WHERE oid >= 16384
        AND pronamespace IN (TABLE project_schema)
        AND (tableoid, oid) NOT IN (TABLE of_extension)
        -- A superuser owns the constructors of a range type, whoever has created it.
        AND NOT EXISTS (
            SELECT FROM pg_depend
            WHERE (classid, objid, deptype) = (pg_proc.tableoid, pg_proc.oid, 'i')
        )
    UNION ALL
    SELECT 'bypass', '', 'table ' || relname || ' has FORCE ROW LEVEL SECURITY'
    FROM relation
    WHERE relrowsecurity AND relforcerowsecurity
    -- The node has an owner's privileges, so it loses those that the owner gives up.
    UNION ALL
    SELECT 'membership', 'pg_read_all_data', 'the owner of ' || relname || ' may not read it'
    FROM relation
    WHERE relkind IN ('r', 'm', 'S')
        AND NOT has_table_privilege(relowner, oid, 'SELECT')
    UNION ALL
    SELECT 'membership', 'pg_write_all_data', format('the owner of %%s lacks %%s', relname, privilege_type)
    FROM relation, aclexplode(relacl)
    WHERE relkind IN ('r', 'p')
        AND privilege_type IN ('INSERT', 'UPDATE', 'DELETE')
        AND NOT has_table_privilege(relowner, oid, privilege_type)
)
SELECT need, role::text, min(reason)
FROM required
GROUP BY need, role;

-- name: relations_with_other_roles
-- Those of some relations that have privileges, or another owner than the project's role. Parameter: their OIDs.
SELECT FROM pg_class
WHERE oid = ANY (%s::oid[])
    AND (relacl IS NOT NULL OR relowner <> ALL (SELECT relowner FROM pg_class WHERE relname = 'raftlog_appliedindex'));

-- name: is_project_role
-- The project's role, which every node may act as, owns the apply metadata.
SELECT FROM pg_class
WHERE relname = 'raftlog_appliedindex' AND pg_get_userbyid(relowner) = %s;
