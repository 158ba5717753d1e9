-- name: affects_results
-- The condition that pg_settings s can affect the result of a statement.
s.context IN ('user', 'superuser')
AND (
    s.category LIKE 'Client Connection Defaults / Statement Behavior'
    OR s.category LIKE 'Client Connection Defaults / Locale and Formatting'
    OR s.category LIKE 'Version and Platform Compatibility%%'
    OR s.category = 'Customized Options'
    OR s.name = 'allow_system_table_mods'
)
AND s.name NOT IN ('client_encoding', 'client_min_messages', 'session_replication_role', 'event_triggers')
AND s.name !~ '(_timeout$|^(default_)?transaction_|^vacuum_|^lc_|^raftlog\.)'

-- name: read_settings
-- The names and values of the settings that an entry carries. Parameter: the names of the custom ones.
SELECT s.name, s.setting
FROM pg_settings s
WHERE s.setting IS DISTINCT FROM s.boot_val AND {{ affects_results }}
UNION ALL
SELECT given.name, current_setting(given.name, true)
FROM unnest(%s::text[]) AS given (name)
UNION ALL
VALUES ('role', current_user::text), ('session_authorization', session_user::text);

-- name: set_settings
-- Sets the given settings, and all others that affect results to their built-in values.
-- Parameters: arrays of the names and the values, and twice whether they end with the transaction.
WITH given AS (
    SELECT *
    FROM unnest(%s::text[], %s::text[]) AS given (name, value)
),
own AS (
    SELECT set_config(given.name, given.value, %s)
    FROM given
    WHERE given.name LIKE '%%.%%'
        AND given.name NOT IN (SELECT name FROM pg_settings)
)
SELECT set_config(s.name, coalesce(given.value, s.boot_val), %s)
FROM pg_settings s
LEFT JOIN given ON given.name = s.name
WHERE s.setting IS DISTINCT FROM coalesce(given.value, s.boot_val)
    AND {{ affects_results }}
UNION ALL
SELECT count(*)::text
FROM own;

-- name: session_settings
-- The names and values of the settings that another session needs in order to act like this one.
-- Parameter: the names of the custom ones.
-- Servers may have other defaults for the time zone and the encoding, and just one may be read-only by default.
-- The role comes last, as it may lack privileges.
SELECT name, current_setting(CASE name WHEN 'jit' THEN 'raftlog.jit' ELSE name END, true)
FROM (
    SELECT 0, name
    FROM pg_settings
    WHERE (
        source = 'session'
        OR name IN ('TimeZone', 'client_encoding')
        OR (name, setting) = ('default_transaction_read_only', 'on')
    )
        AND context IN ('user', 'superuser')
        AND name !~ '^transaction_(isolation|read_only|deferrable)'
    UNION
    -- Only the custom ones, because some of the others may be set only by a superuser.
    SELECT 0, given
    FROM unnest(%s::text[]) AS given
    WHERE lower(given) NOT IN (SELECT name FROM pg_settings)
    UNION
    SELECT 1, 'session_authorization'
    WHERE session_user <> (
        SELECT usename
        FROM pg_stat_get_activity(pg_backend_pid()) a
        JOIN pg_user ON pg_user.usesysid = a.usesysid
    )
    UNION
    SELECT 2, 'role'
    ORDER BY 1
) AS made (step, name)
WHERE current_setting(name, true) IS NOT NULL;
