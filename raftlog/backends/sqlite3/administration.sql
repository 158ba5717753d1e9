-- name: project_tables
-- The schema and name of each ordinary table, other than SQLite's and raftlog's own.
SELECT 'main', name
FROM sqlite_master
WHERE type = 'table'
    AND name NOT LIKE 'sqlite\_%' ESCAPE '\'
    AND name NOT IN ({{ own_tables }})
    AND sql NOT LIKE 'CREATE VIRTUAL TABLE%'
ORDER BY name;
