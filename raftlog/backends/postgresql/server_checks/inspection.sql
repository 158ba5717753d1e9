-- name: describe_server
-- What a server reports about itself. The columns have the names of ServerInfo's fields.
SELECT
    extract(epoch FROM pg_postmaster_start_time()) || ' ' || current_database() AS identity,
    current_database() AS database,
    session_user AS role,
    current_setting('listen_addresses') AS listen_addresses,
    current_setting('max_connections') AS max_connections,
    current_setting('max_prepared_transactions') AS max_prepared_transactions,
    current_setting('ssl') AS ssl,
    (
        SELECT sum(setting::int)
        FROM pg_settings
        WHERE name IN ('superuser_reserved_connections', 'reserved_connections')
    ) AS reserved,
    -- For these two, -1 means no limit. Neither applies to a superuser.
    (
        SELECT CASE WHEN rolsuper THEN -1 ELSE rolconnlimit END
        FROM pg_roles
        WHERE rolname = session_user
    ) AS role_limit,
    (
        SELECT CASE WHEN rolsuper THEN -1 ELSE datconnlimit END
        FROM pg_roles, pg_database
        WHERE rolname = session_user AND datname = current_database()
    ) AS database_limit,
    -- Sessions from elsewhere are counted on their own hosts. Without privileges, another role's address reads as NULL.
    (
        SELECT count(*)
        FROM pg_stat_activity
        WHERE datname = current_database()
            AND usesysid IS NOT NULL
            AND client_addr IS NOT DISTINCT FROM inet_client_addr()
    ) AS own_sessions,
    (
        SELECT count(*)
        FROM pg_stat_activity
        WHERE datname <> current_database() AND usesysid IS NOT NULL
    ) AS other_sessions;
