-- name: sees_all_rows
-- Returns a row if the current role can read every row of a table. Parameter: its OID.
SELECT FROM pg_class
WHERE oid = %s
    AND has_table_privilege(oid, 'SELECT')
    AND NOT row_security_active(oid)
    AND has_schema_privilege(relnamespace, 'USAGE');
