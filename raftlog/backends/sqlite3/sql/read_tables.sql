-- name: tables
-- The name of each table and view, and whether its rows change only through entries that name it.
SELECT
    name,
    -- A view and a virtual table have no root page.
    type = 'table' AND rootpage > 0
        AND name NOT LIKE 'sqlite\_%' ESCAPE '\'
        AND name NOT LIKE 'raftlog\_%' ESCAPE '\'
        -- A shadow table is named after its virtual table.
        AND NOT EXISTS (
            SELECT 1
            FROM main.sqlite_master AS virtual
            WHERE virtual.type = 'table'
                AND virtual.rootpage = 0
                AND substr(found.name, 1, length(virtual.name) + 1) = virtual.name || '_'
        )
FROM main.sqlite_master AS found
WHERE type IN ('table', 'view');
