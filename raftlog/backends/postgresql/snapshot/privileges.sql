-- name: own_schemas
-- The project's schemas that the node's role controls.
SELECT *
FROM pg_namespace
WHERE nspname !~ '^(pg_|information_schema$|raftlog$|raftlog_replaced_)'
    AND pg_has_role(nspowner, 'USAGE')

-- name: grantee
-- The grantee in a row of aclexplode(), as SQL.
CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END

-- name: open_schemas
-- This query and the following ones return statements to run.
SELECT format('GRANT CREATE ON SCHEMA %I TO PUBLIC', nspname)
FROM ({{ own_schemas }}) AS own
WHERE NOT has_schema_privilege('public', oid, 'CREATE');

-- name: reset_schemas
-- Gives each schema the privileges of a new one.
SELECT concat(
    (
        SELECT string_agg(format('REVOKE ALL ON SCHEMA %I FROM %s CASCADE; ', nspname, {{ grantee }}), '')
        FROM aclexplode(nspacl)
    ),
    format('GRANT ALL ON SCHEMA %I TO %s; ', nspname, nspowner::regrole),
    CASE nspname WHEN 'public' THEN 'GRANT USAGE ON SCHEMA public TO PUBLIC' END
)
FROM ({{ own_schemas }}) AS own;

-- name: reset_defaults
-- Undoes ALTER DEFAULT PRIVILEGES.
-- An entry of pg_default_acl for one schema only adds privileges. One for the database replaces the built-in ones.
SELECT concat(
    (
        SELECT string_agg(format('%s REVOKE ALL ON %s FROM %s; ', command, objects, {{ grantee }}), '')
        FROM aclexplode(defaclacl)
    ),
    (
        SELECT string_agg(
            format('%s GRANT %s ON %s TO %s; ', command, privilege_type, objects, {{ grantee }}),
            ''
        )
        FROM aclexplode(acldefault(built_in::"char", defaclrole))
        WHERE defaclnamespace = 0
    )
)
FROM pg_default_acl
JOIN (
    VALUES
        ('r', 'r', 'TABLES'),
        ('S', 's', 'SEQUENCES'),
        ('f', 'f', 'FUNCTIONS'),
        ('T', 'T', 'TYPES'),
        ('n', 'n', 'SCHEMAS'),
        ('L', 'L', 'LARGE OBJECTS')
) AS kinds (kind, built_in, objects) ON kind = defaclobjtype::text,
concat(
    'ALTER DEFAULT PRIVILEGES FOR ROLE ',
    defaclrole::regrole,
    ' IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace
) AS command
WHERE pg_has_role(defaclrole, 'USAGE');

-- name: reset_public_owner
-- Gives the schema `public` the owner that it has in a new database.
SELECT 'ALTER SCHEMA public OWNER TO pg_database_owner'
FROM pg_namespace
WHERE nspname = 'public'
    AND pg_has_role(nspowner, 'USAGE')
    AND pg_has_role('pg_database_owner', 'USAGE');
