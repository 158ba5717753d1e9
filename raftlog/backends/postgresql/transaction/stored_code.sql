-- name: truncate_may_miss_rows
-- Whether a TRUNCATE may remove rows that its capture trigger does not see, or that the nodes cannot delete.
SELECT
    -- The transaction's snapshot may hide rows.
    current_setting('transaction_isolation') !~ '^read '
    -- So may a policy.
    OR EXISTS (SELECT FROM pg_class WHERE relrowsecurity AND row_security_active(oid))
    -- The trigger needs the SELECT privilege, and the nodes need DELETE.
    OR EXISTS (
        SELECT FROM pg_class
        WHERE relkind = 'r'
            AND relacl IS NOT NULL
            AND oid >= 16384
            AND has_table_privilege(oid, 'TRUNCATE')
            AND NOT (has_table_privilege(oid, 'SELECT') AND has_table_privilege(relowner, oid, 'DELETE'))
    )
    -- TRUNCATE also empties a child table, without any privilege on that.
    OR EXISTS (
        SELECT FROM pg_inherits
        JOIN pg_class c ON c.oid = inhrelid
        WHERE relkind = 'r' AND NOT has_table_privilege(c.oid, 'SELECT')
    )
    -- Another BEFORE TRUNCATE trigger may write rows after raftlog's has run. 34 is BEFORE (2) and TRUNCATE (32).
    OR EXISTS (SELECT FROM pg_trigger WHERE tgtype & 34 = 34 AND tgname <> 'raftlog_truncate');
